package command

import (
	"encoding/json"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/internal/text/moment"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// instant returns a time after all earlier writes and before all later ones.
func instant(t *testing.T) string {
	t.Helper()
	// The clock of a shard may differ a little from the time of day.
	const margin = 20 * time.Millisecond
	at := time.Now().Add(margin)
	poll.Within(t, time.Minute, "a later time", func() bool { return time.Since(at) > margin })
	return moment.Format(at)
}

func TestHistoryAndPutBack(t *testing.T) {
	t.Parallel()
	trail := make(auditTrail, 10)
	n := openRooms(t, quern.Config{
		DataDir: t.TempDir(), BackupDir: t.TempDir(), BackupContinuous: true, Logger: slog.New(slog.NewTextHandler(trail, nil)),
	})
	post(t, n, "a,b", posting{Topic: "good", N: 1, Bytes: 1})
	post(t, n, "idle", posting{Topic: "good"})
	post(t, n, "large", posting{Topic: "good", N: 9, Bytes: 300_000}) // takes several parts
	poll.Within(t, time.Minute, "the first backup", func() bool {
		var out strings.Builder
		code := Run(t.Context(), []string{"grain", "history", "Room/large", "--addr", n.GRPCAddr()}, &out, &out)
		trail.want(t, &out, "history")
		return code == exitDone
	})
	before := instant(t)
	post(t, n, "a,b", posting{Topic: "bad", N: 1, Bytes: 2, Keep: 1})
	post(t, n, "large", posting{Deletes: true})

	history := command(t, 0, n, "grain", "history", "Room", "a,b", "--since", before)
	wantOutput(t, history, before+`  {"Topic":"good"}  lines=1 seats=1  (at the start)`+"\n")
	wantOutput(t, history, `  {"Topic":"bad"}  lines=1 seats=2`+"\n")
	trail.want(t, "history", "history user=anonymous result=ok kind=Room key=a,b states=2")
	wantOutput(t, command(t, 0, n, "grain", "history", "Room", "large", "--json", "--limit", "1"), `"state":null}`+"\nquern: earlier states not shown")
	<-trail

	wantOutput(t, command(t, 0, n, "grain", "put-back", "Room", "a,b", "idle", "--to", before, "--dry-run"), `a,b: would be put back
  state.Topic: "bad" -> "good"
  lines: 1 added, 1 removed, 0 changed
    1: (none) -> "x"
    2: "xx" -> (none)
  seats: 0 added, 1 removed, 0 changed
    [-2,"a\tb"]: 2 -> (none)
idle: unchanged
1 would be put back, 1 unchanged, 0 refused
To undo these changes and no later ones, replace --dry-run and the times with --to `+before+" --until ")
	trail.want(t, "a dry run", `put-back user=anonymous result=ok kind=Room keys=2 refs="\"a,b\", \"idle\"" changed=false`)

	wantOutput(t, command(t, 1, n, "grain", "put-back", "Room", "large", "--to", before, "--until", before), "large: refused: the grain has changed meanwhile")
	wantOutput(t, command(t, 1, n, "grain", "put-back", "Room/large", "Room/idle", "--to", before), `: "Room/idle"; nothing was changed`)
	var report putBackReport
	said := command(t, 0, n, "grain", "put-back", "Room", "--changed", "--to", before, "--json")
	if err := json.Unmarshal([]byte(said), &report); err != nil || report.PutBack != 2 || report.Outcomes[1].Outcome != "put_back" {
		t.Errorf("got %s, %v", said, err)
	}
	wantRoom(t, n, "a,b", roomSummary{Topic: "good", Lines: 1, Seats: 1, Bytes: 1, Last: 1})
	wantRoom(t, n, "large", roomSummary{Topic: "good", Lines: 9, Seats: 9, Bytes: 2_700_000, Last: 9})
}

func TestPutBackWarnings(t *testing.T) {
	t.Parallel()
	type response = quernv1.HistoryServicePutBackResponse
	rent := &quernv1.LaterMessage{
		Ref:  &quernv1.MessageRef{Kind: "Account", Key: "the lord", Id: "3-x"},
		Type: "message", Method: "Rent", From: "Account/ten", To: "Account/the lord",
	}
	billing := &quernv1.MissingMessage{Key: "the lord", Type: "periodic reminder", Method: "Bill", Name: "monthly", DueAtMs: 1000}
	for _, tt := range []struct {
		flag string
		out  *response
		code int
		want []string
	}{
		{"--dry-run", &response{PutBack: 1, Refused: 1}, exitFailed, []string{"would change nothing", "add --partial", "quern grain block"}},
		{"--json", &response{Withheld: 1, Refused: 1}, exitFailed, []string{`"withheld":1`, "nothing was changed", "quern grain block"}},
		{"--partial", &response{PutBack: 1, Refused: 1}, exitFailed, []string{"warning: only some of the grains were put back"}},
		{"--json", &response{PutBack: 1, Pending: 1, Messages: []*quernv1.LaterMessage{rent}}, exitDone, []string{`"id":"3-x"`, "will still run"}},
		{"--dry-run", &response{PutBack: 1, Pending: 3, Messages: []*quernv1.LaterMessage{rent}}, exitDone, []string{
			"message Rent from Account/ten", "quern grain show Account 'the lord'\n", "quern grain drop Account 'the lord' 3-x\n", "and 2 more",
		}},
		{"--json", &response{PutBack: 1, Missing: 2, MissingMessages: []*quernv1.MissingMessage{billing}}, exitDone, []string{
			`"missing":2`, `"due_at":"1970-01-01T00:00:01Z"`, "periodic reminder Bill, named monthly, due at 19", "and 1 more",
			"quern workflow retry Account 'the lord'\n",
		}},
	} {
		f := &fake{putBack: tt.out}
		got := f.try(t, "grain", "put-back", "Account", "ten", "--to", "1mago", tt.flag)
		if got.code != tt.code {
			t.Errorf("%v: the exit code is %d, want %d", tt.out, got.code, tt.code)
		}
		for _, want := range tt.want {
			wantOutput(t, got.stdout+got.stderr, want)
		}
	}
}

func TestPutBackWarnsOfRepeatedWork(t *testing.T) {
	t.Parallel()
	kinds := []*quernv1.ListedKind{
		{Name: "Labels", Methods: []*quernv1.ListedMethod{{Name: queues.method, ReplyType: queues.reply}}},
		{Name: "Checkout", Methods: []*quernv1.ListedMethod{{Name: workflows.method, ReplyType: workflows.reply}}},
	}
	for kind, want := range map[string]bool{"Labels": true, "Checkout": true, "Account": false} {
		for _, flag := range []string{"--dry-run", "--json"} {
			f := &fake{kinds: kinds, putBack: &quernv1.HistoryServicePutBackResponse{PutBack: 1}}
			got := f.try(t, "grain", "put-back", kind, "main", "--to", "1mago", flag)
			if strings.Contains(got.stderr, "run again") != want {
				t.Errorf("%s with %s: the warnings are %q", kind, flag, got.stderr)
			}
		}
	}
}

func TestHistoryUsage(t *testing.T) {
	t.Parallel()
	n := openRooms(t, quern.Config{Store: quern.StoreMemory})
	for line, want := range map[string]string{
		"history Room k --since 2:02":                   "the hour is ambiguous",
		"history Room k --since 1mago --until 2mago":    "is before --since",
		"history Room k --limit 0":                      "between 1 and 10000",
		"put-back Room k":                               "--to",
		"put-back Room --to 1mago":                      "either the keys",
		"put-back Room k --changed --to 1mago":          "either the keys",
		"put-back Room k --prefix k --to 1mago":         "requires --changed",
		"put-back Room k --to 2999-01-01T00:00:00Z":     "in the future",
		"put-back Room k --to 1mago --until 2026-01-31": "--until",
	} {
		wantOutput(t, command(t, exitUsage, n, append([]string{"grain"}, strings.Fields(line)...)...), want)
	}
	wantOutput(t, command(t, exitFailed, n, "grain", "history", "Room", "k"), "the memory store keeps no history")
}
