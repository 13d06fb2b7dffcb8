package command

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/command/serving"
	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/workflow"
)

var (
	orders     = workflow.New[string, int]("Order")
	approval   = workflow.NewSignal[bool]("Order", "Approve")
	chargeCard = workflow.NewStep[string, int]("Charge")
	labels     = workflow.NewQueue[string, int]("Labels")
)

// orderKind returns a workflow that charges, and then waits for an approval. Until it is fixed, the request "bug" blocks a
// run, "declined" fails it, and "down" keeps its step failing. The request "long" sets 120 timers, and "parent"
// waits for a job and two children.
func orderKind(fixed *atomic.Bool, wait string) *grains.Kind {
	code := func(w *workflow.Run, in string) (int, error) {
		if in == "bug" && !fixed.Load() {
			panic("a \x1b[31mdefect")
		}
		for i := 0; in == "long" && i < 120; i++ {
			w.Scope(i).Timer("remind", time.Hour)
		}
		if in == "parent" {
			label := labels.Go(w, "main", workflow.Job[string]{Request: "box"})
			_, err := workflow.All(w, label, orders.Go(w, "child", "bug"), workflow.New[string, int]("Ghost").Go(w, "g", ""))
			return 0, err
		}
		if _, err := chargeCard.Do(w, in); err != nil {
			return 0, err
		}
		w.Report("charged")
		_, err := approval.Wait(w.Scope(wait), time.Hour)
		return 0, err
	}
	charge := func(_ *workflow.Attempt, in string) (int, error) {
		switch {
		case in == "declined" && !fixed.Load():
			return 0, failure.Refusal("DECLINED").Refuse("the card\thas expired")
		case in == "down":
			return 0, errors.New("the bank is down")
		default:
			return 250, nil
		}
	}
	return orders.Kind(code, workflow.OnSignal(approval), workflow.OnStep(chargeCard, charge))
}

// operated is a node with a workflow, a queue, and a kind whose methods have the same names as theirs.
type operated struct {
	*testing.T

	node  *quern.Node
	trail auditTrail
	fixed atomic.Bool
	kinds []*grains.Kind // of the program that runs the commands
}

func openOperated(t *testing.T) *operated {
	t.Helper()
	o := &operated{T: t, trail: make(auditTrail, 1000)}
	forbidden := func(*int, *grains.Turn, string) (int, error) { panic("a command has called another kind") }
	o.node = openPurses(t, quern.Config{Store: quern.StoreMemory, Shards: 2, Logger: slog.New(slog.NewTextHandler(o.trail, nil)), Kinds: []*grains.Kind{
		orderKind(&o.fixed, "first"), labels.Kind(workflow.Limits{Group: workflow.Limit{Running: 500}}, nil),
		grains.New("Table", grains.OnWrite(grains.Write[string, int]("Table", "Abort"), forbidden), grains.OnWrite(grains.Write[string, int]("Table", "Drop"), forbidden)),
	}})
	return o
}

func (o *operated) run(line string) (int, string) {
	var out bytes.Buffer
	args := slices.Concat([]string{"shop"}, strings.Fields(line), []string{"--addr", o.node.GRPCAddr(), "--timeout", "1m"})
	code := RunProgram(o.Context(), &serving.Command{Kinds: o.kinds}, args, &out, &out)
	return code, out.String()
}

// outputPattern turns the expected output into a regular expression, in which TIME stands for any time.
func outputPattern(want string) *regexp.Regexp {
	return regexp.MustCompile(strings.ReplaceAll(want, "TIME", `20\S+Z`))
}

// want runs a command, and checks its result and its line in the audit trail.
func (o *operated) want(line string, code int, output, audit string) {
	o.Helper()
	if gotCode, got := o.run(line); gotCode != code || !outputPattern(output).MatchString(got) {
		o.Errorf("%s: got exit code %d and %q, want %d and %s", line, gotCode, got, code, output)
	}
	var lines string
	for range len(o.trail) {
		lines += <-o.trail + "\n"
	}
	if !strings.HasPrefix(lines, audit) || (audit == "" && lines != "") {
		o.Errorf("%s has logged %q, want %q", line, lines, audit)
	}
}

// await repeats a command until its output matches.
func (o *operated) await(line, output string) {
	o.Helper()
	ctx, cancel := context.WithTimeout(o.Context(), time.Minute)
	defer cancel()
	var got string
	err := poll.Until(ctx, func() bool {
		_, got = o.run(line)
		return outputPattern(output).MatchString(got)
	})
	if err != nil {
		o.Fatalf("%s still prints %q after a minute, want %s", line, got, output)
	}
}

func (o *operated) start(key, request string) {
	o.Helper()
	if _, err := orders.Start.Call(o.Context(), o.node, key, request); err != nil {
		o.Fatal(err)
	}
}

// openWithRuns returns a node with two blocked runs, a failed one, and three that are running.
func openWithRuns(t *testing.T) *operated {
	t.Helper()
	o := openOperated(t)
	for _, run := range [][2]string{{"b1", "bug"}, {"b2", "bug"}, {"d1", "declined"}, {"d2", "down"}, {"l1", "long"}, {"w1", ""}} {
		o.start(run[0], run[1])
	}
	o.await("workflow list Order", `^b1\tblocked\tTIME\t.*a .\[31mdefect.*\nb2\tblocked.*\nd1\tfailed\tTIME\tDECLINED: the card.has expired\n`+
		`d2\trunning\tTIME\t-\nl1\trunning.*"charged"\nw1\trunning\tTIME\t"charged"\n$`)
	o.await("workflow show Order d2", `step +Charge +- +pending\n\nMESSAGE.*\n.*the bank is down`)
	return o
}

func TestWorkflowList(t *testing.T) {
	o := openWithRuns(t)
	o.want("workflow list Order --phase failed --json", 0, `^{"key":"d1","phase":"failed","since":\d+,"fault":{"Refusal":"DECLINED",.*}\n$`, "")
	o.want("workflow list Order --phase stuck", 2, `must be one of "blocked"`, "")
	o.want("workflow list Ordre", 1, `UNKNOWN_KIND.*no workflow "Ordre".*\[Order\]`, "")
}

func TestWorkflowShow(t *testing.T) {
	o := openWithRuns(t)
	o.want("workflow show Order/w1", 0, `^running since TIME: "charged"\n\nBEGAN.*\nTIME +TIME +- +step +Charge +- +250\nTIME +- +TIME +signal +first:Approve +- +pending\n$`, "")
	o.want("workflow show Order l1", 0, `OUTCOME\n.* 0:remind .*\n.* 1:remind .*\n.* 2:remind .*\n(.*remind.*\n){117}.*Charge.*\n.*Approve.*\n$`, "")
	o.want("workflow show Order b1", 0, `^blocked since TIME: [^\x1b]*defect`, "")
	o.want("workflow show Order b1 --json", 0, `^{"history":\[\],"key":"b1","kind":"Order","messages":\[.*\],"status":{"Phase":"blocked",`, "")
	o.want("workflow show Order nobody", 1, `NOT_FOUND.*Order/nobody has no run`, "")
}

func TestWorkflowAbortRefusesMistakes(t *testing.T) {
	o := openWithRuns(t)
	o.want("workflow abort Table t1", 1, `no workflow "Table"`, "")
	o.want("workflow abort Order", 2, `either <key>, or --all with --phase`, "")
	o.want("workflow abort Order --all", 2, `either <key>`, "")
	o.want("workflow abort Order w1 --phase blocked", 2, `either <key>`, "")
	o.want("workflow abort Order/ --all --phase blocked", 2, `either <key>`, "")
	o.want("workflow abort Order --all --phase blocked --confirm 1", 1, `nothing was changed.*--confirm 2`, "")
	o.want("workflow abort Order --all --phase failed", 2, `already ended`, "")
	o.want("workflow abort Order nobody", 1, `NOT_FOUND`, "workflow-abort user=anonymous result=REFUSED kind=Order key=nobody")
}

func TestWorkflowAbortAndCancel(t *testing.T) {
	o := openWithRuns(t)
	o.want("workflow abort Order l1 --reason spam --json", 0, `^{"name":"l1","outcome":"stopped"}\n$`, "workflow-abort user=anonymous result=started")
	o.want("workflow show Order l1", 0, `^stopped since TIME: RUN_CANCELED: spam\n`, "")
	o.want("workflow cancel Order d2", 0, `^d2\tstill running; see quern workflow show\n$`, "workflow-cancel")
	o.want("workflow show Order d2", 0, `^running since .*\ncanceled \(ended by an operator\), but waits`, "")
	o.want("workflow retry Order l1", 1, `RUN_ENDED`, "workflow-retry user=anonymous result=REFUSED")
	o.want("workflow abort Order --all --phase running --confirm 2", 0, `^(\w+\tstopped\n){2}$`, "workflow-abort")
}

func TestWorkflowRetry(t *testing.T) {
	o := openWithRuns(t)
	o.want("workflow retry Order b1", 0, `^b1\tstill blocked;`, "workflow-retry")

	o.fixed.Store(true)
	o.want("workflow retry Order --all --phase blocked", 0, `^b1\trunning\nb2\trunning\n$`, "workflow-retry")
	o.want("workflow retry Order --all --phase failed", 0, `^d1\trunning\n$`, "workflow-retry")
}

func TestWorkflowErase(t *testing.T) {
	o := openWithRuns(t)
	o.want("workflow abort Order w1", 0, `^w1\tstopped\n$`, "workflow-abort")
	o.want("workflow erase Order w1", 0, `^w1\terased\n$`, "workflow-erase user=anonymous result=started\nworkflow-erase user=anonymous result=ok")
	o.want("workflow erase Order w1", 1, `Order/w1 has no run`, "")
}

func TestShowSaysWhyARunWaits(t *testing.T) {
	o := openOperated(t)
	o.start("p", "parent")
	o.await("workflow show Order p", `Labels/main +pending: job \w+ is waiting, attempts: 0\n.*Order/child +pending: the child is blocked: .*defect \(at workflow_test.go:\d+\)\n`+
		`.*Ghost/g +pending: .*UNKNOWN_KIND`)
	leases, err := labels.Take.Call(t.Context(), o.node, "main", workflow.Take{})
	if err != nil {
		t.Fatal(err)
	}
	id := leases[0].ID
	o.want("queue show Labels main", 0, `\n`+id+` +- +running, attempt 1\n`, "")
	o.want("queue interrupt Labels main "+id, 0, `interrupted\n$`, "queue-interrupt")
	o.want("workflow show Order p", 0, id+` is waiting, attempts: 1, (due at \S+, )?last error: CANCELED: the attempt was interrupted\n`, "")

	o.start("d", "down")
	o.await("grain show Order d", "the bank is down")
	_, shown := o.run("grain show Order d")
	task := regexp.MustCompile(`(?m)^(\S+) .*Charge \(task`).FindStringSubmatch(shown)[1]
	o.want("grain drop Order d "+task, 0, ``, "drop")
	o.await("workflow show Order d", `(?s)the task of Charge was dropped.*Charge +- +pending, without a task`)
	o.want("workflow retry Order d", 0, `running`, "workflow-retry")
	o.await("workflow show Order d", `Charge +- +pending\n\nMESSAGE`)
}

func TestWorkflowCheck(t *testing.T) {
	o := openOperated(t)
	o.start("w1", "")
	o.start("b1", "bug")
	o.await("workflow list Order", "charged")
	o.want("workflow check", 2, `run it with your own program`, "")

	unserved := workflow.New[int, int]("Refund").Kind(func(*workflow.Run, int) (int, error) { return 0, nil })
	o.kinds = []*grains.Kind{purses(), unserved, orderKind(&o.fixed, "first")}
	o.want("workflow check", 0, `^quern: Order/b1 is blocked already.*\nquern: the program would block no run.*\n$`, "")
	o.kinds[2] = orderKind(&o.fixed, "second")
	o.want("workflow check", 1, `\nOrder\tw1\t.*first:Approve.*\n$`, "")
	o.want("workflow check --json", 1, `\n{"key":"w1","kind":"Order","problem":".*"}\n$`, "")
	o.kinds = o.kinds[:2]
	o.want("workflow check", 1, `lacks the workflows \[Order\]`, "")
	o.kinds[1] = labels.Kind(workflow.Limits{Total: workflow.Limit{Starts: 1}}, nil)
	o.want("workflow check", 1, `limits of the queue Labels, at workflow_test.go:\d+`, "")
}

func TestWorkflowCheckFollowsARename(t *testing.T) {
	o := openOperated(t)
	o.start("w1", "")
	o.await("workflow list Order", "charged")
	renamed := workflow.New[string, int]("Purchase").Kind(func(*workflow.Run, string) (int, error) { panic("a defect") })
	o.kinds = []*grains.Kind{renamed.StoredAs("Order")}
	o.want("workflow check", 1, `^Order\tw1\t.*a defect.*\n$`, "")
}

func TestQueueCommands(t *testing.T) {
	const dead = 103 // more than a page
	o := openOperated(t)
	for i := range dead + 1 {
		_, err := labels.Add.Call(t.Context(), o.node, "main", workflow.Job[string]{ID: fmt.Sprintf("j%03d", i), Request: "box", Group: "ann"})
		if err == nil && i < dead {
			leases, _ := labels.Take.Call(t.Context(), o.node, "main", workflow.Take{})
			_, err = labels.Finish.Call(t.Context(), o.node, "main", workflow.Outcome[int]{Token: leases[0].Token, Fault: &workflow.Fault{Refusal: "TORN", Message: "a\nb"}})
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	o.want(`grain call Labels/SetLimit main {"Group":"bob","Limit":{"Starts":6,"Per":"1m"}}`, 0, ``, "queue-limit")
	o.want("queue show Labels main", 0, `\n1 +0 +103 +false +workers +TIME\n(?s:.*)each group +{Running:500 .*\noverride for bob +{Running:0 Starts:6 Per:1m0s}\n\n`+
		`DEAD JOB.*\n(j\d+ +ann +"box" +TORN: a.b\n){100}$`, "")
	o.want("queue show Order main", 1, `no queue "Order".*\[Labels\]`, "")
	o.want("queue pause Labels mian", 1, `Labels/mian has no jobs`, "")
	o.want("queue pause Labels other --idle", 0, `^paused\n$`, "queue-pause")
	o.want("queue pause Labels/main", 0, `^paused\n$`, "queue-pause user=anonymous result=started")
	o.want("queue show Labels main --json", 0, `"queue":{"Waiting":1,"Running":0,"Dead":103,"Exists":true,"Paused":true,`, "")
	o.want("queue resume Labels main --json", 0, `^{"paused":false}\n$`, "queue-pause user=anonymous result=started paused=false")

	o.want("queue drop Table t1 j000", 1, `no queue "Table"`, "")
	o.want("queue drop Labels main", 2, `either <job>, or --all`, "")
	o.want("queue drop Labels main j000 --all", 2, `either <job>, or --all`, "")
	o.want("queue drop Labels main --all", 1, `nothing was changed.*--confirm 103`, "")
	o.want("queue retry Labels main j103", 1, `NOT_FOUND`, "queue-retry user=anonymous result=REFUSED")
	o.want("queue retry Labels main j000", 0, `^j000\tretried\n$`, "queue-retry user=anonymous result=started job=j000")
	o.want("queue drop Labels main j103", 0, `^j103\tdropped\n$`, "queue-drop")
	o.want("queue drop Labels main --all --confirm 102", 0, `^j001\tdropped\n(j\d+\tdropped\n){101}$`, "queue-drop")
	o.want("queue show Labels main", 0, `\n1 +0 +0 +false `, "")
	o.want("queue drop Labels main --all", 0, `selects nothing`, "")
	o.want("queue drop Labels main j000 --waiting", 2, `--waiting needs --all`, "")
	o.want("queue drop Labels main --all --waiting --group bob", 0, `selects nothing`, "")
	o.want("queue drop Labels main --all --waiting --group ann --confirm 1", 0, `^j000\tdropped\n$`, "queue-drop")
}
