package crashes

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/internal/observe/problem"
)

// remains holds the files of a process that has ended.
type remains struct {
	Files

	contents map[string][]byte
}

func (r remains) Take(name string) []byte { return r.contents[name] }

func TestFatalErrorWithItsMessage(t *testing.T) {
	t.Parallel()
	const (
		message = "fatal error: concurrent map writes\n"
		stack   = "\ngoroutine 7 [running]:\ninternal/runtime/maps.fatal({0x1, 0x2})\n"
	)
	for output, want := range map[string]string{
		stack:                     "a fatal error",
		message + stack:           "a fatal error",
		message + message + stack: "a fatal error",
		"SIGQUIT: quit\n" + stack: "",

		"fatal error: out of memory\n\ngoroutine 7 [running]:\nruntime.throw({0x1, 0x2})\n": "",
	} {
		if got, _, _ := parseCrash(output); got != want {
			t.Errorf("%q: got %q, want %q", output, got, want)
		}
	}
}

func TestReportsAfterAPanic(t *testing.T) {
	t.Parallel()
	const (
		output  = "panic: boom\n\ngoroutine 7 [running]:\ncreated by main.start in goroutine 5\n"
		call    = `{"number":2,"goroutine":5,"run":{"key":"call"}}`
		tick    = `{"number":2,"goroutine":5,"run":{"key":"tick","message":true}}`
		earlier = `{"number":1,"goroutine":4,"shard":1,"marked":true}`
		later   = `{"number":3,"goroutine":6}`
		nested  = `{"number":3,"goroutine":7,"run":{"key":"nested"}}`
	)
	for name, test := range map[string]struct{ starter, other, want string }{
		"the starter runs alone":       {"*" + call, "", "0:call "},
		"another shard has a mark":     {"*" + call, " " + earlier, "0:call 1: "},
		"an earlier handler runs":      {"*" + call, "*" + earlier, ""},
		"a later handler runs":         {"*" + call, "*" + later, ""},
		"a later handler has returned": {"*" + call, " " + later, ""},
		"the call has returned":        {" " + call, "", ""},
		"the reminder has returned":    {" " + tick, "", ""},
		"the goroutine runs a handler": {"*" + call, "*" + nested, "0:nested "},
	} {
		traces := fmt.Appendf(nil, "%-*s%s", slotBytes, test.starter, test.other)
		n := Node{Log: slog.New(slog.DiscardHandler), Files: remains{contents: map[string][]byte{outputName: []byte(output), tracesName: traces}}}
		n.Open()
		var got []byte
		for _, r := range n.pendingReports() {
			got = fmt.Appendf(got, "%d:%s ", r.Shard, r.Run.Key)
		}
		if string(got) != test.want {
			t.Errorf("%s: the reports are %q, want %q", name, got, test.want)
		}
	}
}

// stalledFiles is a disk whose writes wait until the channel is closed.
type stalledFiles chan struct{}

func (stalledFiles) Take(string) []byte          { return nil }
func (stalledFiles) SetCrashOutput(string) error { return nil }

func (s stalledFiles) WriteAt(string, []byte, int64) error {
	<-s
	return nil
}

func TestHandlersDoNotWaitForAStalledDisk(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		disk := make(stalledFiles)
		log, problems := problem.Watched(slog.New(slog.DiscardHandler))
		n := &Node{Log: log, Files: disk}
		n.Open()
		l := Ledger{node: n, losses: make([]loss, 1)}
		began := time.Now()
		ran := false
		(&Trace{node: n}).Do(func() { ran = true })
		if took := time.Since(began); !ran || took > writePatience {
			t.Errorf("the run took %v; its handler ran: %t", took, ran)
		}
		time.Sleep(time.Minute)
		if l.Traces("m") {
			t.Error("runs are traced during the stall")
		}
		close(disk)
		time.Sleep(latePause)
		if !l.Traces("m") {
			t.Error("runs are not traced after the stall")
		}
		if got := problems.Current(); len(got) != 1 || !strings.Contains(got[0].What, "(total: 2)") {
			t.Errorf("the problems are %v", got)
		}
	})
}

func TestParseCrash(t *testing.T) {
	t.Parallel()
	const (
		handler = "goroutine 7 gp=0x1 m=0 mp=0x2 [running]:\nmain.handle()\n\tmain.go:1\n"
		child   = "created by main.start in goroutine 5\n\tmain.go:2\n"
		other   = "\ngoroutine 1 [select]:\nsync.fatal()\ncreated by main.main in goroutine 9\n"
		thrown  = "\nruntime stack:\nruntime.throw({0x1?, 0x2?})\n\tpanic.go:1\n"
	)
	for name, test := range map[string]struct {
		output, evidence string
		parent           uint64
	}{
		"exit or kill":     {},
		"panic":            {"panic: boom\n\n" + handler + child + other, "a panic", 5},
		"in the engine":    {"panic: boom\n\n" + handler + "created by x/quern/actors.f in goroutine 5\n", "a panic", 0},
		"in another turn":  {"panic: boom\n\n" + handler + "x/quern/actors.(*mailbox).drive()\n", "", 0},
		"stack overflow":   {thrown + "runtime.newstack()\n\n" + handler + other, "a stack overflow", 0},
		"fatal error":      {"\ngoroutine 7 [running]:\ninternal/runtime/maps.fatal({0x1})\n", "a fatal error", 0},
		"out of memory":    {thrown + "runtime.sysMapOS()\n\n" + handler + other, "", 0},
		"no room to grow":  {thrown + "runtime.copystack()\nruntime.newstack()\n\n" + handler, "", 0},
		"a signal to quit": {"SIGQUIT: quit\nPC=0x1 m=0 sigcode=0\n\n" + handler + other, "", 0},
	} {
		evidence, goroutine, parent := parseCrash(test.output)
		if evidence != test.evidence || (evidence != "" && (goroutine != 7 || parent != test.parent)) {
			t.Errorf("%s: got %q in goroutine %d with the parent %d", name, evidence, goroutine, parent)
		}
	}
}
