package command

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/alecthomas/kong"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/command/cli"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

type lockCommands struct {
	Run          lockRunCommand     `cmd:"" help:"Run a program while holding a lock."`
	Acquire      lockAcquireCommand `cmd:"" help:"Acquire a lock for an owner and print its fencing token; exit with 1 if another owner holds it."`
	Renew        lockRenewCommand   `cmd:"" help:"Renew the lease of a lock."`
	Release      lockReleaseCommand `cmd:"" help:"Release a lock, or stop waiting for it."`
	Get          lockGetCommand     `cmd:"" help:"Print a lock's holders and waiters."`
	List         lockListCommand    `cmd:"" help:"List locks in key order, with their holders."`
	ForceRelease lockForceCommand   `cmd:"" name:"force-release" help:"Take a lock away from all of its holders."`
	Watch        lockWatchCommand   `cmd:"" help:"Print a lock's holder and every change to the lock, until interrupted."`
}

// lockState is the --json output of all lock commands. A field that is unknown or does not apply
// has its zero value.
type lockState struct {
	Key string `json:"key"`
	// Held is true if Owner currently holds the lock with Token.
	Held  bool   `json:"held"`
	Owner string `json:"owner"`
	Token uint64 `json:"token,string"` // a string, because the number exceeds 2^53
	// TTLMillis is the duration of the lease or, in commands that inspect a lock, the time that
	// remains of the lease.
	TTLMillis int64 `json:"ttl_ms"`
	Waiters   int   `json:"waiters"`
}

// millis converts d to milliseconds. It rounds up, so that a short remaining time does not become
// 0.
func millis(d time.Duration) int64 {
	if d%time.Millisecond > 0 {
		return d.Milliseconds() + 1
	}
	return d.Milliseconds()
}

// token is a flag value that holds a fencing token.
type token uint64

// Decode implements kong.MapperValue.
func (v *token) Decode(ctx *kong.DecodeContext) error {
	text, err := cli.Argument(ctx)
	if err != nil {
		return err
	}
	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil || n == 0 {
		return cli.Usagef("invalid fencing token %q: must be a positive 64-bit decimal integer", text)
	}
	*v = token(n)
	return nil
}

type lockKey struct {
	remote
	Key string `arg:"" type:"name" help:"The lock's key, 1 to 512 bytes of UTF-8."`
}

type lockWrite struct {
	lockKey
	guarded
	ID string `name:"id" type:"name" placeholder:"ID" help:"Idempotency key: a command that is repeated with the same ID is applied only once. By default, nodes remember an ID for 24 hours."`
}

// lockTerms holds the flags that describe a lock request.
type lockTerms struct {
	TTL     time.Duration `name:"ttl" default:"30s" placeholder:"D" help:"Lease duration: how long the lock is held without a renewal, at most 24h."`
	Shared  bool          `help:"Acquire the lock in shared mode, together with other shared owners."`
	Permits uint32        `default:"1" placeholder:"N" help:"Number of owners that may hold the lock at once without --shared, as with a semaphore. All owners must pass the same value."`
}

// options validates the flags and converts them to lock options. A wait of 0 means not to wait.
func (k *lockTerms) options(owner string, wait time.Duration) (handles.LockOptions, error) {
	switch {
	case k.TTL <= 0:
		return handles.LockOptions{}, cli.Usagef("--ttl %v: must be greater than 0", k.TTL)
	case wait < 0:
		return handles.LockOptions{}, cli.Usagef("--wait %v: must not be negative", wait)
	case k.Permits == 0:
		return handles.LockOptions{}, cli.Usagef("--permits 0: must be at least 1")
	case wait == 0:
		wait = -1
	}
	return handles.LockOptions{TTL: k.TTL, Wait: wait, Shared: k.Shared, Permits: k.Permits, Owner: owner}, nil
}

type lockAcquireCommand struct {
	lockKey
	guarded
	lockTerms
	Owner string        `required:"" type:"name" placeholder:"ID" help:"Name of the owner, 1 to 128 bytes. An owner that already holds the lock gets the same token again."`
	Wait  time.Duration `default:"0s" placeholder:"D" help:"How long to wait for the lock. This time does not count toward --timeout."`
}

// Run acquires the lock and leaves the lock held when the command exits. The lease belongs to the
// named owner and the fencing token, not to this process.
func (k *lockAcquireCommand) Run(ctx context.Context, a *app) error {
	o, err := k.options(k.Owner, k.Wait)
	if err != nil {
		return err
	}
	// Use a session instead of a unary call, so that the wait survives a lost connection.
	return k.within(ctx, a, k.Wait, client.Options{}, func(ctx context.Context, c connection) error {
		g, err := withGuard(handles.NewLock(c, k.Key), k.Guard).Grant(ctx, o)
		if err != nil {
			return err
		}
		result := lockState{Key: k.Key, Held: g.Held, Owner: k.Owner, Token: g.Token, Waiters: g.Waiters}
		switch {
		case g.Held:
			result.TTLMillis = millis(g.TTL)
			k.print(a, g.Token, result)
			return nil
		case k.JSON:
			a.printJSON(result)
		default:
			fmt.Fprintf(a.stderr, "quern: not acquired: the lock is held by another owner, with %d waiting\n", g.Waiters)
		}
		return errReported
	})
}

type lockRenewCommand struct {
	lockWrite
	Token token         `required:"" placeholder:"N" help:"Fencing token of the owner."`
	TTL   time.Duration `name:"ttl" default:"30s" placeholder:"D" help:"New lease duration, measured from now; at most 24h."`
}

// Run renews the lease. It invokes the method directly instead of through package handles, whose
// API does not return the holder.
func (k *lockRenewCommand) Run(ctx context.Context, a *app) error {
	if k.TTL <= 0 {
		return cli.Usagef("--ttl %v: must be greater than 0", k.TTL)
	}
	q := &quernv1.LockServiceRenewRequest{Key: k.Key, IdempotencyKey: k.ID, Guard: k.message(), Token: uint64(k.Token), Ttl: durationpb.New(k.TTL)}
	var reply quernv1.LockServiceRenewResponse
	if err := k.invoke(ctx, a, invoke.LockRenew, q, &reply); err != nil {
		return err
	}
	ttl := reply.GetTtl().AsDuration()
	k.print(a, "renewed for "+ttl.String(), lockState{
		k.Key, true, reply.GetOwner(), reply.GetToken(), millis(ttl), int(reply.GetWaiters()),
	})
	return nil
}

type lockReleaseCommand struct {
	lockWrite
	Token *token  `xor:"whose" required:"" placeholder:"N" help:"Fencing token of the owner."`
	Owner *string `xor:"whose" required:"" type:"name" placeholder:"ID" help:"Owner that holds the lock or waits for it."`
}

// Run releases the lock. It invokes the method directly instead of through package handles, whose
// API does not return the former holder.
func (k *lockReleaseCommand) Run(ctx context.Context, a *app) error {
	q := &quernv1.LockServiceReleaseRequest{Key: k.Key, IdempotencyKey: k.ID, Guard: k.message()}
	if k.Token != nil {
		q.Token = uint64(*k.Token)
	}
	if k.Owner != nil {
		q.Owner = *k.Owner
	}
	var reply quernv1.LockServiceReleaseResponse
	if err := k.invoke(ctx, a, invoke.LockRelease, q, &reply); err != nil {
		return err
	}
	k.print(a, "released", lockState{
		Key: k.Key, Owner: reply.GetOwner(), Token: q.GetToken(), Waiters: int(reply.GetWaiters()),
	})
	return nil
}

type lockForceCommand struct {
	lockWrite
	Reason string `required:"" type:"name" placeholder:"TEXT" help:"Reason to record in the node's log, 1 to 512 bytes."`
}

// Run takes the lock away from all holders. It invokes the method directly instead of through
// package handles, whose API does not return the former holders.
func (k *lockForceCommand) Run(ctx context.Context, a *app) error {
	q := &quernv1.LockServiceForceReleaseRequest{Key: k.Key, IdempotencyKey: k.ID, Guard: k.message(), Reason: k.Reason}
	var reply quernv1.LockServiceForceReleaseResponse
	if err := k.invoke(ctx, a, invoke.LockForceRelease, q, &reply); err != nil {
		return err
	}
	result := struct {
		lockState
		// Released is the number of holds that were released. Owner and Token describe the
		// first of those holds.
		Released uint32       `json:"released"`
		Holders  []lockHolder `json:"holders"`
	}{lockState{Key: k.Key, Waiters: int(reply.GetWaiters())}, reply.GetReleased(), holdersOf(reply.GetHolders())}
	if len(result.Holders) > 0 {
		result.Owner, result.Token = result.Holders[0].Owner, result.Holders[0].Token
	}
	k.print(a, fmt.Sprintf("released from %d", result.Released), result)
	return nil
}
