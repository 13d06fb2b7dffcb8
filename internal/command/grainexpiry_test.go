package command

import (
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/workflow"
)

func TestCommandsShowFutureTimes(t *testing.T) {
	t.Parallel()
	keep, mail := grains.Write[time.Time, int]("Cart", "Keep"), workflow.NewQueue[int, int]("Mail")
	n := openPurses(t, quern.Config{Store: quern.StoreMemory, Shards: 2, Kinds: []*grains.Kind{
		grains.New("Cart", grains.OnWrite(keep, func(items *int, t *grains.Turn, until time.Time) (int, error) {
			*items = 1
			t.ExpireAt(until)
			return 0, nil
		})),
		mail.Kind(workflow.Limits{}, nil),
	}})
	future := time.Date(2130, 1, 2, 3, 4, 5, 0, time.UTC)
	for key, at := range map[string]time.Time{"a": future, "b": {}} {
		if _, err := keep.Call(t.Context(), n, key, at); err != nil {
			t.Fatal(err)
		}
		if _, err := mail.Add.Call(t.Context(), n, "main", workflow.Job[int]{ID: key, At: at}); err != nil {
			t.Fatal(err)
		}
	}
	wantOutput(t, command(t, 0, n, "grain", "show", "Cart", "a"), "1\n\nexpires at 2130-01-02T03:04:05Z\n")
	wantOutput(t, command(t, 0, n, "grain", "show", "Cart", "a", "--json"), `"reply":1,"expires_at":"2130-01-02T03:04:05Z"`)
	wantOutput(t, command(t, 0, n, "grain", "list", "Cart"), "a\t1\texpires at 2130-01-02T03:04:05Z\nb\t1\n")
	wantOutput(t, command(t, 0, n, "grain", "list", "Cart", "--json"), `"expires_at":"2130-01-02T03:04:05Z"}`+"\n"+`{"kind":"Cart","key":"b","reply":1}`)
	wantOutput(t, command(t, 0, n, "queue", "show", "Mail", "main"), "waiting, attempts: 0, due at 2130-01-02T03:04:05Z")
}
