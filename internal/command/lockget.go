package command

import (
	"context"
	"fmt"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

type lockGetCommand struct{ lockKey }

// lockHolder is the --json output for one holder.
type lockHolder struct {
	Owner     string `json:"owner"`
	Token     uint64 `json:"token,string"`
	Shared    bool   `json:"shared"`
	TTLMillis int64  `json:"ttl_ms"`
}

func holdersOf(all []*quernv1.LockHolder) []lockHolder {
	out := make([]lockHolder, 0, len(all)) // encode as [], not null
	for _, h := range all {
		out = append(out, lockHolder{h.GetOwner(), h.GetToken(), h.GetShared(), millis(h.GetTtl().AsDuration())})
	}
	return out
}

// lockInfo is the result of "lock get". Owner, Token and TTLMillis describe the earliest holder.
type lockInfo struct {
	lockState
	// Permits is 0 if the lock has no holders or waiters.
	Permits uint32 `json:"permits"`
	Holds   uint32 `json:"holds"`
	// Holders and Queue each contain at most the first 1,000 entries.
	Holders []lockHolder `json:"holders"`
	Queue   []string     `json:"queue"`
}

// Run prints the lock's holders and waiters. It invokes the method directly instead of through
// package handles, whose API returns empty lists as nil.
func (k *lockGetCommand) Run(ctx context.Context, a *app) error {
	return k.call(ctx, a, func(ctx context.Context, c connection) error {
		var reply quernv1.LockServiceGetResponse
		err := c.Invoke(ctx, &handles.Operation{
			Method: invoke.LockGet, Key: k.Key, Reply: &reply, Request: &quernv1.LockServiceGetRequest{Key: k.Key},
		})
		if err != nil {
			return err
		}
		info := lockInfo{
			Key: k.Key, Held: reply.GetHeld(), Waiters: int(reply.GetWaiters()),
			Permits: reply.GetPermits(), Holds: reply.GetHolds(),
			Holders: holdersOf(reply.GetHolders()), Queue: make([]string, 0, len(reply.GetQueue())),
		}
		for _, w := range reply.GetQueue() {
			info.Queue = append(info.Queue, w.GetOwner())
		}
		if len(info.Holders) > 0 {
			first := info.Holders[0]
			info.Owner = first.Owner
			info.Token = first.Token
			info.TTLMillis = first.TTLMillis
		}
		k.print(a, info.String(), info)
		return nil
	})
}

// String returns the human-readable output.
func (i lockInfo) String() string {
	if !i.Held && i.Waiters == 0 {
		return "free"
	}
	var b strings.Builder
	fmt.Fprintf(&b, "holders %d of %d, waiters %d\n\n", i.Holds, i.Permits, i.Waiters)
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "OWNER\tTOKEN\tMODE\tLEFT")
	for _, h := range i.Holders {
		mode := "exclusive"
		if h.Shared {
			mode = "shared"
		}
		fmt.Fprintf(w, "%s\t%d\t%s\t%v\n", printable(h.Owner), h.Token, mode, time.Duration(h.TTLMillis)*time.Millisecond)
	}
	for _, owner := range i.Queue {
		fmt.Fprintf(w, "%s\t\twaits\t\n", printable(owner))
	}
	_ = w.Flush() // writing to memory cannot fail
	return strings.TrimSuffix(b.String(), "\n")
}
