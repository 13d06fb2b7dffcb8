package command

import (
	"bytes"
	"context"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/poll"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

type account struct{ Balance int64 }

// TestGrainCommands calls grains of a kind that is not compiled into the quern command.
func TestGrainCommands(t *testing.T) {
	deposit := grains.Write[struct{ Cents int64 }, int64]("Account", "Deposit")
	pay := grains.Write[string, struct{}]("Account", "Pay")
	node, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory, Listen: "127.0.0.1:0", Node: "n1", Kinds: []*grains.Kind{
		grains.New("Account", grains.OnWrite(deposit, func(a *account, _ *grains.Turn, in struct{ Cents int64 }) (int64, error) {
			a.Balance += in.Cents
			if a.Balance < 0 {
				return 0, failure.Refusal("NO_FUNDS")
			}
			return a.Balance, nil
		}), grains.OnWrite(pay, func(_ *account, t *grains.Turn, to string) (struct{}, error) {
			deposit.Send(t, to, struct{ Cents int64 }{-5})
			return struct{}{}, nil
		})),
	}})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close(t.Context())
	for _, tt := range []struct {
		args           string
		code           int
		stdout, stderr string
	}{
		{`call Account/Deposit alice {"Cents":100} --id order-17`, 0, "100\n", ""},
		{`call /Account/Deposit alice {"Cents":100} --id order-17`, 0, "100\n", ""},
		{`call Account/Deposit alice {}`, 0, "100\n", ""},
		{`call Account/Deposit alice`, 1, "", "it is empty"},
		{`call Account/Deposit alice {"Cents":1} --json`, 0, `{"kind":"Account","key":"alice","reply":101}` + "\n", ""},
		{`call Account/Deposit alice {"Cents":-200}`, 1, "", "quern: NO_FUNDS\n"},
		{`call Account/Deposit alice {"cent":1}`, 1, "", "INVALID_FIELD"},
		{`call Account alice`, 2, "", `"Account" is not KIND/METHOD, such as Account/Deposit`},
		{`call Acount/Deposit alice`, 1, "", "n1 does not serve kind Acount (it serves"},
		{`list Account --prefix al`, 0, "alice\t" + `{"Balance":101}` + "\n", ""},
		{`show Account alice`, 0, `{"Balance":101}` + "\n", ""},
		{`show Account bob --json`, 0, `{"kind":"Account","key":"bob","reply":{"Balance":0},"messages":[]}` + "\n", ""},
		{`drop Account alice 1-1`, 1, "", `no message "1-1" is waiting at Account/alice`},
		{`kinds`, 0, `KIND     NODES
Account  n1

METHOD           TYPE   REPLY      SAMPLE REQUEST
Account/Deposit  write  int64      {"Cents":0}
Account/Pay      write  struct {}  ""
`, ""},
		{`kinds --json`, 0, `{"kinds":[{"kind":"Account","nodes":["n1"],"methods":[` +
			`{"name":"Deposit","write":true,"request_type":"struct { Cents int64 }","reply_type":"int64","sample_request":{"Cents":0}},` +
			`{"name":"Pay","write":true,"request_type":"string","reply_type":"struct {}","sample_request":""}]}]}` + "\n", ""},
	} {
		var stdout, stderr bytes.Buffer
		args := append([]string{"grain"}, strings.Fields(tt.args)...)
		code := Run(t.Context(), append(args, "--addr", node.GRPCAddr()), &stdout, &stderr)
		if code != tt.code || stdout.String() != tt.stdout || !strings.Contains(stderr.String(), tt.stderr) || tt.stderr == "" && stderr.Len() > 0 {
			t.Errorf("grain %s: exit code %d\nstdout: %sstderr: %s", tt.args, code, &stdout, &stderr)
		}
	}
}

func TestKindsThatSomeNodesLack(t *testing.T) {
	t.Parallel()
	var out bytes.Buffer
	a := &app{stdout: &out}
	a.printMissingKinds([]*quernv1.ClusterNode{{Node: "n1", Kinds: []string{"Cart", "Account"}}, {Node: "n2", Kinds: []string{"Account"}}})
	if want := "\nCart is served only by n1\n"; out.String() != want {
		t.Errorf("got %q, want %q", &out, want)
	}
}

// TestGrainMessages shows, retries and drops a refused message.
func TestGrainMessages(t *testing.T) {
	owe := grains.Write[int64, struct{}]("Account", "Owe")
	pay := grains.Write[string, struct{}]("Account", "Pay")
	node, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory, Listen: "127.0.0.1:0", Node: "n1", Kinds: []*grains.Kind{
		grains.New("Account", grains.OnWrite(owe, func(*account, *grains.Turn, int64) (struct{}, error) {
			return struct{}{}, failure.Refusal("NO_DEBTS").Refuse("bob\nowes nothing")
		}), grains.OnWrite(pay, func(_ *account, t *grains.Turn, to string) (struct{}, error) {
			owe.Send(t, to, 5)
			return struct{}{}, nil
		})),
	}})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close(t.Context())
	if _, err := pay.Call(t.Context(), node, "alice", "bob"); err != nil {
		t.Fatal(err)
	}
	grain := func(args ...string) string {
		var stdout, stderr bytes.Buffer
		if code := Run(t.Context(), slices.Concat([]string{"grain"}, args, []string{"--addr", node.GRPCAddr()}), &stdout, &stderr); code != 0 {
			t.Fatalf("grain %s: exit code %d, %s", args, code, &stderr)
		}
		return stdout.String()
	}
	find := func(key, status string) string {
		for {
			lines := strings.Split(grain("show", "Account", key), "\n")
			if len(lines) > 4 && strings.Contains(lines[3], status) {
				return lines[3]
			}
			time.Sleep(time.Millisecond)
		}
	}
	line := strings.Fields(find("alice", "refused"))
	if got, want := strings.Join(line[1:], " "), "refused Account/alice Account/bob Owe 5 - quern: NO_DEBTS: bob\uFFFDowes nothing"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	grain("retry", "Account", "alice", line[0])
	find("alice", "refused")
	grain("drop", "Account", "alice", line[0])
	if got := grain("show", "Account", "alice"); got != `{"Balance":0}`+"\n" {
		t.Errorf("got %q after the drop", got)
	}
	grain("pause")
	if _, err := pay.Call(t.Context(), node, "alice", "bob"); err != nil {
		t.Fatal(err)
	}
	find("bob", "paused")
	if got := grain("show", "Account", "bob"); !strings.Contains(got, "quern grain resume") {
		t.Errorf("got %q while grains are paused", got)
	}
	grain("resume")
	find("alice", "refused")
}

// failingRetries is a connection on which each retry at the key "bad" fails.
type failingRetries struct {
	connection

	asked []string
}

func (c *failingRetries) RetryMessages(_ context.Context, refs []*quernv1.MessageRef) (*quernv1.MessageResults, error) {
	results := new(quernv1.MessageResults)
	for _, ref := range refs {
		c.asked = append(c.asked, ref.GetKey())
		if ref.GetKey() == "bad" {
			results.Failures = append(results.Failures, &quernv1.MessageFailure{Ref: ref})
		}
	}
	return results, nil
}

func TestLaterCallsDoNotOvertakeFailedRetry(t *testing.T) {
	c, retries := new(failingRetries), make(orderedRetries)
	for _, refs := range [][]*quernv1.MessageRef{{{Key: "bad"}}, {{Key: "bad"}}, {{Key: "bad"}, {Key: "good"}}} {
		if results, err := retries.retry(c, t.Context(), refs); err != nil || len(results.GetFailures()) != 1 {
			t.Errorf("retrying %v returns %v, %v; want one failure", refs, results, err)
		}
	}
	if got := strings.Join(c.asked, " "); got != "bad good" {
		t.Errorf("the node was asked to retry at %s", got)
	}
}

// TestStuckMessages lists, retries and drops many messages. Each command that is rejected must leave
// the messages alone.
func TestStuckMessages(t *testing.T) {
	var open atomic.Bool
	var applied atomic.Int64
	owe := grains.Write[int64, struct{}]("Account", "Owe")
	pay := grains.Write[int64, struct{}]("Account", "Pay")
	node, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory, Listen: "127.0.0.1:0", Shards: 4, Kinds: []*grains.Kind{
		grains.New("Account", grains.OnWrite(owe, func(*account, *grains.Turn, int64) (struct{}, error) {
			if !open.Load() {
				return struct{}{}, failure.Refusal("NO_DEBTS").Refuse("a\tb")
			}
			applied.Add(1)
			return struct{}{}, nil
		}), grains.OnWrite(pay, func(_ *account, t *grains.Turn, times int64) (struct{}, error) {
			for range times {
				owe.Send(t, "bank", 5)
			}
			return struct{}{}, nil
		})),
	}})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close(t.Context())
	for key, times := range map[string]int64{"al": 1, "alice": 2, "bob": 3, "carol": messagesPerCall + 1} {
		if _, err := pay.Call(t.Context(), node, key, times); err != nil {
			t.Fatal(err)
		}
	}
	grain := func(line string) (code int, output string) {
		var out bytes.Buffer
		code = Run(t.Context(), append(strings.Split("grain "+line, " "), "--addr", node.GRPCAddr()), &out, &out)
		return code, out.String()
	}
	for listed := ""; strings.Count(listed, "\n") < messagesPerCall+7; {
		var code int
		if code, listed = grain("list --stuck --json"); code != 0 {
			t.Fatal(listed)
		}
	}
	open.Store(true)
	for _, tt := range []struct {
		line   string
		code   int
		output string
	}{
		{"list --stuck Account --prefix bo", 0, `^KIND +KEY +MESSAGE +STATUS +FROM +TO +METHOD +REQUEST +ERROR\n(Account +bob +\S+ +refused +Account/bob +Account/bank +Owe +5 +quern: NO_DEBTS: a\x{FFFD}b\n){3}$`},
		{"list --stuck --prefix alice --json", 0, `^({"kind":"Account","key":"alice","id":"\S+","status":"refused",.*"request":5,.*}\n){2}$`},
		{"list --stuck Account/bob --json --limit 2", 0, `^({"kind":"Account","key":"bob",.*}\n){2}$`},
		{"list --stuck --status failed", 0, "^$"},
		{"list --stuck --status stuck", 1, `must be "refused" or "failed"`},
		{"list", 2, "expected <kind>, or --stuck"},
		{"list Account --error NO", 2, "need --stuck"},
		{"drop Account alice", 2, "or --all"},
		{"drop --all Account alice 1-1", 2, "cannot be combined"},
		{"drop --all --confirm 999 ", 2, "must not be empty"},
		{"drop --all --confirm 999 Account ", 2, "must not be empty"},
		{"drop --all", 1, "nothing was dropped; selected messages: 207, confirmed: 0.*--confirm 207"},
		{"drop --all --prefix al --confirm 2", 1, "nothing was dropped; selected messages: 3, confirmed: 2"},
		{"drop --all --method Account/Pay", 1, "takes only the name of the method"},
		{"drop --all --method Pay", 0, "^0 dropped"},
		{"drop --all Account al --confirm 1", 0, "^1 dropped, 0 already gone, 0 failed\n$"},
		{"drop --all --prefix b --error NO_DEBTS --confirm 3 --json", 0, `^{"dropped":3,"failed":0,"gone":0}\n$`},
		{"retry --all", 0, "^203 retried, 0 already gone, 0 failed\n$"},
		{"list --stuck", 0, "^$"},
	} {
		if code, output := grain(tt.line); code != tt.code || !regexp.MustCompile(tt.output).MatchString(output) {
			t.Errorf("grain %s: exit code %d, want %d and output that matches %s:\n%s", tt.line, code, tt.code, tt.output, output)
		}
	}
	poll.Within(t, time.Minute, "the retried messages are applied", func() bool { return applied.Load() == 203 })
}

// TestShowBackgroundWork checks that tasks and periodic reminders are shown, and that they survive an
// export and an import.
func TestShowBackgroundWork(t *testing.T) {
	var (
		start = grains.Write[int, int]("Worker", "Start")
		work  = grains.NewTask[string, int]("Worker", "Work")
	)
	kind := grains.New("Worker", grains.OnWrite(start, func(_ *int, t *grains.Turn, _ int) (int, error) {
		work.Start(t, "job", grains.Named("run"), grains.Attempts(5))
		start.Send(t, t.Key(), 7, grains.Named("again"), grains.Every(time.Hour))
		return 0, nil
	}), grains.OnTask(work, func(t *grains.TaskTurn, _ string) (int, error) {
		<-t.Done()
		return 0, t.Err()
	}, func(*int, *grains.Turn, grains.Result[string, int]) error { return nil }))
	open := func() func(args ...string) string {
		node, err := quern.Open(t.Context(), quern.Config{DataDir: t.TempDir(), Shards: 1, Listen: "127.0.0.1:0", TaskGrace: -1, Kinds: []*grains.Kind{kind}})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = node.Close(context.WithoutCancel(t.Context())) })
		return func(args ...string) string {
			var stdout, stderr bytes.Buffer
			if code := Run(t.Context(), append(args, "--addr", node.GRPCAddr()), &stdout, &stderr); code != 0 {
				t.Fatalf("%v exited with %d: %s", args, code, &stderr)
			}
			return strings.Join(strings.Fields(stdout.String()), " ")
		}
	}
	from, to, file := open(), open(), filepath.Join(t.TempDir(), "keys.jsonl")
	from("grain", "resume") // waits until the shard knows that it is not paused, so that the task starts with its turn
	from("grain", "call", "Worker/Start", "w", "0")
	from("export", file)
	to("import", file)
	const task, reminder = ` Worker/w Worker/w Work (task, attempt 1) "job" `, " Worker/w Worker/w Start (every 1h0m0s) 7 "
	if shown := from("grain", "show", "Worker", "w"); !strings.Contains(shown, "running"+task+"- run") || !strings.Contains(shown, "reminder"+reminder) {
		t.Errorf("the first node shows %s", shown)
	}
	if shown := to("grain", "show", "Worker", "w"); !strings.Contains(shown, "paused"+task) || !strings.Contains(shown, "paused"+reminder) {
		t.Errorf("the second node shows %s", shown)
	}
}
