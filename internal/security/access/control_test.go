package access

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/VictoriaMetrics/metrics"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

var start = time.Date(2027, 12, 1, 12, 0, 0, 0, time.UTC)

// This helper makes the Control poll its file for one simulated second, starting at the given
// time.
func later(c *Control, now time.Time) {
	for at := time.Duration(0); at < time.Second; at += pollEvery {
		c.poll(now.Add(at))
	}
}

// opened returns a Control, the path of its access file, and the log that the Control writes.
func opened(t *testing.T, text string) (c *Control, path string, log *bytes.Buffer) {
	t.Helper()
	path, log = filepath.Join(t.TempDir(), "access.yaml"), new(bytes.Buffer)
	replace(t, path, text)
	c, err := load(path, Options{}, slog.New(slog.NewTextHandler(log, nil)), metrics.NewSet(), start)
	if err != nil {
		t.Fatal(err)
	}
	return c, path, log
}

func replace(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func with(token string, names ...string) *Caller {
	w := new(Caller)
	w.Show(ShowToken(token, names))
	return w
}

func says(e *failure.Error) string {
	if e == nil {
		return "done"
	}
	return e.Reason.String() + ": " + e.Message
}

func add(key string) *quernv1.CounterServiceAddRequest {
	return &quernv1.CounterServiceAddRequest{Key: key}
}

func guarded(key, lock string) *quernv1.CounterServiceAddRequest {
	return &quernv1.CounterServiceAddRequest{Key: key, Guard: &quernv1.Guard{Lock: lock}}
}

// sentBy returns an import of a key that has a message from the given sender.
func sentBy(kind, key string) *quernv1.TransferServiceImportRequest {
	message := &storev1.MessageRecord{Kind: "counter", Key: "page:1", FromKind: kind, FromKey: key}
	return &quernv1.TransferServiceImportRequest{Kind: "counter", Keys: []*quernv1.KeyRecord{{Key: "page:1", Messages: []*storev1.MessageRecord{message}}}}
}

func TestUsersAreUnprivilegedOnlyUnderEnforcement(t *testing.T) {
	t.Parallel()
	c, _, _ := opened(t, good)
	shop, ops, nobody := with("one"), with("", "ops.example"), new(Caller)
	for _, held := range []bool{false, true, false} {
		c.Suspend(held)
		for who, want := range map[*Caller]bool{shop: !held, nobody: !held, ops: false} {
			if got := c.User(who); got.Unprivileged != want || got.IsAnonymous() != (who == nobody) {
				t.Errorf("with held=%v: got %+v, want Unprivileged=%v", held, got, want)
			}
		}
	}
}

func TestDecisions(t *testing.T) {
	t.Parallel()
	c, _, _ := opened(t, good)
	shop, ops, nobody := with("one"), with("", "other", "ops.example"), new(Caller)
	operation := func(o *quernv1.TransactionOperation) *quernv1.TransactionServiceCommitRequest {
		return &quernv1.TransactionServiceCommitRequest{Key: "k", Operations: []*quernv1.TransactionOperation{
			{Operation: &quernv1.TransactionOperation_CounterAdd{CounterAdd: add("page:1")}}, o,
		}}
	}
	for i, q := range []struct {
		who     *Caller
		method  string
		request proto.Message
		want    string
	}{
		{shop, quernv1.CounterService_Add_FullMethodName, add("page:1"), "done"},
		{with("two"), quernv1.CounterService_Add_FullMethodName, add("page:1"), "done"},
		{shop, quernv1.CounterService_Add_FullMethodName, add("page"), "DENIED: write counter page"},
		{shop, quernv1.CounterService_Add_FullMethodName, add(""), "INVALID_KEY: the key is empty; a key is 1 to 512 bytes of UTF-8"},
		{shop, quernv1.CounterService_Get_FullMethodName, &quernv1.CounterServiceGetRequest{Key: "page:1"}, "done"},
		{shop, quernv1.MapService_Get_FullMethodName, &quernv1.MapServiceGetRequest{Key: "price:1"}, "done"},
		{shop, quernv1.MapService_Put_FullMethodName, &quernv1.MapServicePutRequest{Key: "price:1"}, "DENIED: write map price:1"},
		{shop, quernv1.CounterService_Add_FullMethodName, guarded("page:1", "nightly"), "DENIED: write lock nightly"},
		{shop, quernv1.CounterService_AddMany_FullMethodName, &quernv1.CounterServiceAddManyRequest{Keys: []string{"page:1", "page:2"}}, "done"},
		{shop, quernv1.CounterService_AddMany_FullMethodName, &quernv1.CounterServiceAddManyRequest{Keys: []string{"page:1", "x"}}, "DENIED: write counter x"},
		{shop, quernv1.TransactionService_Commit_FullMethodName, operation(nil), "done"},
		{shop, quernv1.TransactionService_Commit_FullMethodName, operation(&quernv1.TransactionOperation{
			Operation: &quernv1.TransactionOperation_MapDelete{MapDelete: &quernv1.MapServiceDeleteRequest{Key: "price:1"}},
		}), "DENIED: write map price:1"},
		{shop, quernv1.TransactionService_Commit_FullMethodName, operation(&quernv1.TransactionOperation{
			Operation: &quernv1.TransactionOperation_CounterAdd{CounterAdd: guarded("page:1", "nightly")},
		}), "DENIED: write lock nightly"},
		{shop, quernv1.TransactionService_Commit_FullMethodName, &quernv1.TransactionServiceCommitRequest{Conditions: []*quernv1.TransactionCondition{
			{Condition: &quernv1.TransactionCondition_Lock{Lock: &quernv1.LockCondition{Key: "nightly"}}},
		}}, "DENIED: read lock nightly"},
		{shop, quernv1.GrainService_Write_FullMethodName, &quernv1.GrainCommand{Kind: "bank.Account", Key: "a"}, "DENIED: write bank.Account a"},
		{shop, quernv1.KeyService_List_FullMethodName, &quernv1.KeyServiceListRequest{Kind: "counter", Prefix: "page:"}, "done"},
		{shop, quernv1.KeyService_List_FullMethodName, &quernv1.KeyServiceListRequest{Kind: "counter"}, "DENIED: read counter *"},
		{shop, quernv1.TransferService_Import_FullMethodName, &quernv1.TransferServiceImportRequest{
			Kind: "counter", Keys: []*quernv1.KeyRecord{{Key: "page:1"}, {Key: "page:2", Guards: []*storev1.GuardMark{{Lock: "nightly", Token: 1}}}},
		}, "DENIED: write lock nightly"},
		{shop, quernv1.TransferService_Import_FullMethodName, sentBy("", ""), "done"},
		{shop, quernv1.TransferService_Import_FullMethodName, sentBy("counter", "page:2"), "done"},
		{shop, quernv1.TransferService_Import_FullMethodName, sentBy("counter", "victim"), "DENIED: write counter victim"},
		{shop, quernv1.TransferService_Import_FullMethodName, sentBy("bank.Account", "page:1"), "DENIED: write bank.Account page:1"},
		{shop, quernv1.ClusterService_Status_FullMethodName, nil, "DENIED: operate"},
		{shop, quernv1.ClusterService_Routes_FullMethodName, nil, "done"},
		{shop, "/quern.v1.CounterService/Undeclared", add("page:1"), "DENIED: the method does not declare its required rights"},
		{ops, quernv1.ClusterService_Status_FullMethodName, nil, "done"},
		{ops, quernv1.LockService_ForceRelease_FullMethodName, &quernv1.LockServiceForceReleaseRequest{Key: "any"}, "done"},
		{ops, quernv1.LockService_Release_FullMethodName, &quernv1.LockServiceReleaseRequest{Key: "any"}, "DENIED: write lock any"},
		{nobody, quernv1.CounterService_Add_FullMethodName, add("page:1"), "UNAUTHENTICATED: write counter page:1"},
		{with("three"), quernv1.CounterService_Add_FullMethodName, add("page:1"), "UNAUTHENTICATED: the token does not belong to any user of this node"},
		{with("three", "ops.example"), quernv1.ClusterService_Status_FullMethodName, nil, "UNAUTHENTICATED: the token does not belong to any user of this node"},
		{with(strings.Repeat("x", 1000)), quernv1.ClusterService_Routes_FullMethodName, nil, "UNAUTHENTICATED: the token does not belong to any user of this node"},
	} {
		if got := says(c.Check(q.who, NeedOf(q.method), q.request)); got != q.want {
			t.Errorf("%d, %s: got %q, want %q", i, q.method, got, q.want)
		}
	}
	if e := c.Check(nobody, Metrics, nil); e != nil {
		t.Error(e)
	}
	if e := (*Control)(nil).Check(nobody, nil, nil); e != nil {
		t.Error("without a file: ", e)
	}
}

func TestPutBackOfChangedGrainsNeedsTheWholePrefix(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct{ rights, prefix, want string }{
		{"operate, write Account *", "", "done"},
		{"operate, write Account a*", "ab", "done"},
		{"operate, write Account a*", "", "DENIED: write Account *"},
		{"operate, write Account ab*", "a", "DENIED: write Account a*"},
		{"operate, write Account a", "a", "DENIED: write Account a*"},
		{"operate, read Account *", "a", "DENIED: write Account a*"},
		{"write Account *", "a", "DENIED: operate"},
	} {
		c, _, _ := opened(t, strings.Replace(good, "[operate]", "["+tt.rights+"]", 1))
		q := &quernv1.HistoryServicePutBackRequest{Kind: "Account", Changed: true, Prefix: tt.prefix}
		if got := says(c.Check(with("", "ops.example"), NeedOf(quernv1.HistoryService_PutBack_FullMethodName), q)); got != tt.want {
			t.Errorf("%+v: got %q", tt, got)
		}
	}
}

func TestHeader(t *testing.T) {
	t.Parallel()
	c, _, _ := opened(t, good)
	for header, right := range map[string]bool{
		"Bearer one": true, "bearer one": true, "BEARER  one ": true, "Basic one": false, "one": false, "Bearer ": false, "": false,
		"Bearer one, Bearer two": false, "Bearer One": false,
	} {
		w := new(Caller)
		w.Show(ShowHeader([]string{header}, nil))
		if e := c.Check(w, writeCounter, add("page:1")); (e == nil) != right || e != nil && e != errWrongToken {
			t.Errorf("%q: %v", header, e)
		}
	}
	w := new(Caller)
	w.Show(ShowHeader([]string{"Bearer one", "Bearer one"}, nil))
	if e := c.Check(w, writeCounter, add("page:1")); e != errWrongToken {
		t.Errorf("two headers: %v", e)
	}
}

// TestZeroSecret checks that a placeholder of 64 zeros does not admit callers whose token is malformed.
func TestZeroSecret(t *testing.T) {
	t.Parallel()
	c, _, _ := opened(t, strings.ReplaceAll(good, one, "sha256:"+strings.Repeat("0", 64)))
	for _, header := range []string{"Basic x", "Bearer " + strings.Repeat("x", maxToken+1)} {
		w := new(Caller)
		w.Show(ShowHeader([]string{header}, nil))
		if e := c.Check(w, writeCounter, add("page:1")); e != errWrongToken {
			t.Errorf("%.20q: %s", header, says(e))
		}
	}
}

// TestInvalidFileStaysReported checks that the gauge that reports an invalid file stays set until
// a valid file is loaded.
func TestInvalidFileStaysReported(t *testing.T) {
	t.Parallel()
	c, path, _ := opened(t, good)
	expect := func(when string, want float64) {
		t.Helper()
		if got := c.set.GetOrCreateGauge("quern_access_file_refused", nil).Get(); got != want {
			t.Errorf("%s: the gauge is %v, want %v", when, got, want)
		}
	}
	replace(t, path, "users:\n  nonsense\n")
	later(c, start)
	later(c, start.AddDate(1, 0, 0))
	expect("after a user has expired", 1)
	c.Suspend(true)
	expect("after Hold", 1)
	replace(t, path, good)
	later(c, start)
	expect("with a valid file", 0)
}

// TestFileIsFollowed checks that a changed file is reloaded, even if the file is behind a symbolic
// link, and that an invalid file leaves the policy unchanged.
func TestFileIsFollowed(t *testing.T) {
	t.Parallel()
	for name, through := range map[string]func(*testing.T, string, string){
		"written in place": replace,
		"another link": func(t *testing.T, path, text string) {
			t.Helper()
			dir, err := os.MkdirTemp(filepath.Dir(path), "") //nolint:usetesting // must be next to the file
			if err != nil {
				t.Fatal(err)
			}
			replace(t, filepath.Join(dir, "data"), text)
			if err := os.Symlink(filepath.Join(dir, "data"), path+".new"); err != nil {
				t.Fatal(err)
			}
			if err := os.Rename(path+".new", path); err != nil {
				t.Fatal(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c, path, log := opened(t, good)
			shop := with("one")
			is := func(when, want string) {
				t.Helper()
				later(c, start)
				if got := says(c.Check(shop, readMap, &quernv1.MapServiceGetRequest{Key: "price:1"})); got != want {
					t.Errorf("%s: %s", when, got)
				}
			}
			is("as it was", "done")
			through(t, path, strings.Replace(good, "read map", "read lock", 1))
			is("a right less", "DENIED: read map price:1")
			through(t, path, "users:\n  hunter2\n")
			is("a mistake", "DENIED: read map price:1")
			if text := log.String(); strings.Count(text, "is invalid") != 1 || !strings.Contains(text, "line 2: users: want lines") {
				t.Error(text)
			}
			if err := os.Remove(path); err != nil {
				t.Fatal(err)
			}
			is("no file", "DENIED: read map price:1")
			through(t, path, strings.Replace(good, "enforce: true", "enforce: false", 1))
			is("not enforced", "done")
			through(t, path, strings.ReplaceAll(good, one+`", "`, ""))
			is("without the secret", "UNAUTHENTICATED: the token does not belong to any user of this node")
			if text := log.String(); strings.Contains(text, one) || strings.Contains(text, "hunter2") {
				t.Error("the log has a secret: ", text)
			}
		})
	}
}

// TestSecureFileStaysEnforced checks that a secure node rejects an access file that turns
// enforcement off.
func TestSecureFileStaysEnforced(t *testing.T) {
	t.Parallel()
	c, path, _ := opened(t, good)
	c.file.mustEnforce = true
	replace(t, path, strings.Replace(good, "enforce: true", "enforce: false", 1))
	later(c, start)
	if !c.Enforced() || c.set.GetOrCreateGauge("quern_access_file_refused", nil).Get() != 1 {
		t.Error("the file is not enforced any more")
	}
	if _, err := load(path, Options{MustEnforce: true}, c.log, c.set, start); err == nil || !strings.Contains(err.Error(), "enforce: true") {
		t.Error(err)
	}
}

// TestHalfAFileIsNotTakenUp checks that a file is not loaded while it is being written.
func TestHalfAFileIsNotTakenUp(t *testing.T) {
	t.Parallel()
	c, path, _ := opened(t, good)
	for n := 1; n < len(good); n++ {
		replace(t, path, good[:n])
		c.poll(start)
	}
	replace(t, path, good)
	later(c, start)
	if p := c.Policy(); len(p.users) != 3 || c.set.GetOrCreateGauge("quern_access_file_refused", nil).Get() != 0 {
		t.Errorf("%+v", p)
	}
}

// TestUserEnds checks that a user expires when the user's last valid day is over, although the
// access file has not changed. A warning must be logged before the expiry.
func TestUserEnds(t *testing.T) {
	t.Parallel()
	c, _, log := opened(t, strings.Replace(good, "2027-12-31", "2028-01-01", 1))
	shop := with("one")
	var ended *failure.Error
	watch, refused := c.Follow(shop, writeCounter, add("page:1"), func(e *failure.Error) { ended = e })
	if refused != nil || strings.Contains(log.String(), "expires soon") {
		t.Fatal(refused, log)
	}
	defer watch.Stop()
	later(c, time.Date(2028, 1, 1, 23, 59, 58, 0, time.UTC))
	if e := c.Check(shop, writeCounter, add("page:1")); e != nil || ended != nil || !strings.Contains(log.String(), "expires soon") {
		t.Error("on the last day: ", e, ended, log)
	}
	later(c, time.Date(2028, 1, 2, 0, 0, 0, 0, time.UTC))
	const want = "UNAUTHENTICATED: user shop expired after 2028-01-01"
	if got := says(c.Check(shop, writeCounter, add("page:1"))); got != want || says(ended) != want {
		t.Errorf("later: %s; what lasts: %v", got, ended)
	}
}

// TestLastingEnds checks that a long-lived request ends when the right that it needs is revoked,
// and not before.
func TestLastingEnds(t *testing.T) {
	t.Parallel()
	c, path, _ := opened(t, good)
	ended := make(map[string]*failure.Error)
	follow := func(name string, w *Caller, n *Need, q proto.Message) *Lasting {
		l, refused := c.Follow(w, n, q, func(e *failure.Error) { ended[name] = e })
		if refused != nil {
			t.Fatal(refused)
		}
		return l
	}
	mover := with("one")
	follow("map", with("one"), readMap, &quernv1.MapServiceGetRequest{Key: "price:1"})
	follow("counter", with("two"), writeCounter, add("page:1"))
	follow("counter by the former secret", with("one"), writeCounter, add("page:1"))
	follow("counter by a replaced secret", mover, writeCounter, add("page:1"))
	follow("stopped", with("one"), readMap, &quernv1.MapServiceGetRequest{Key: "price:1"}).Stop()
	if _, refused := c.Follow(with("one"), writeMap, &quernv1.MapServicePutRequest{Key: "price:1"}, nil); refused == nil || len(c.lasting) != 4 {
		t.Errorf("%v, %d last", refused, len(c.lasting))
	}
	mover.Show(ShowToken("two", nil))
	replace(t, path, strings.ReplaceAll(strings.Replace(good, "read map", "read lock", 1), one+`", "`, ""))
	later(c, start)
	if len(ended) != 2 || ended["map"] == nil || ended["counter by the former secret"] != errWrongToken {
		t.Errorf("ended: %v", ended)
	}
}

func TestCheckDoesNotAllocate(t *testing.T) {
	c, _, _ := opened(t, good)
	shop, request := with("one"), guarded("page:1", "")
	request.Guard = nil
	if n := testing.AllocsPerRun(100, func() {
		if e := c.Check(shop, writeCounter, request); e != nil {
			t.Error(e)
		}
	}); n != 0 {
		t.Errorf("%v allocations", n)
	}
}

// quiet returns a Control that has no file and that discards its log.
func quiet(tb testing.TB) *Control {
	tb.Helper()
	p, err := Parse([]byte(good))
	if err != nil {
		tb.Fatal(err)
	}
	c := &Control{log: slog.New(slog.DiscardHandler), set: metrics.NewSet()}
	c.adopt(p, start)
	return c
}

func BenchmarkCheck(b *testing.B) {
	c := quiet(b)
	for name, q := range map[string]struct {
		who *Caller
		key string
	}{"allowed": {with("one"), "page:1"}, "denied": {with("one"), "pag"}, "wrong": {with("three"), "page:1"}} {
		request := add(q.key)
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				_ = c.Check(q.who, writeCounter, request)
			}
		})
		b.Run(name+" encoded", func(b *testing.B) {
			encoded, err := proto.Marshal(request)
			if err != nil {
				b.Fatal(err)
			}
			b.ReportAllocs()
			for b.Loop() {
				_, _ = c.CheckEncoded(q.who, writeCounter, encoded)
			}
		})
	}
}

// TestSuspendWhileTheFileIsFollowed calls the methods Suspend and poll concurrently, because both
// methods can replace the policy. The test relies on the race detector.
func TestSuspendWhileTheFileIsFollowed(t *testing.T) {
	t.Parallel()
	c, _, _ := opened(t, good)
	var following sync.WaitGroup
	following.Go(func() {
		for i := range 100 {
			c.poll(start.Add(time.Duration(i) * warnEvery))
		}
	})
	for i := range 101 {
		c.Suspend(i%2 == 0)
	}
	following.Wait()
	if c.Enforced() {
		t.Error("it is enforced though it is held")
	}
}

// A cluster that admits only callers with certificates must not open while its nodes get their access files.
func TestSuspensionOfAClosedNode(t *testing.T) {
	t.Parallel()
	for _, closed := range []bool{false, true} {
		c, _, _ := opened(t, good)
		c.closed = closed
		c.Suspend(true)
		need := NeedOf(quernv1.CounterService_Add_FullMethodName)
		if refused := c.Check(with("", "unlisted.example"), need, add("salary")); refused != nil {
			t.Errorf("closed %v, with a certificate: %v", closed, refused)
		}
		for _, stranger := range []*Caller{new(Caller), with(""), with("wrong")} {
			if refused := c.Check(stranger, need, add("salary")); (refused != nil) != closed {
				t.Errorf("closed %v, without a certificate: %s", closed, says(refused))
			}
		}
	}
}

func TestMetricsIsNoOtherRight(t *testing.T) {
	t.Parallel()
	c, _, _ := opened(t, "enforce: true\nusers: {anonymous: {rights: [metrics]}}")
	if c.Check(with(""), Metrics, nil) != nil || c.Check(with(""), Known, nil) == nil {
		t.Error("a caller with only the right metrics must get the metrics, and nothing else")
	}
}

// The cluster's record goes back to a time without access files if an old snapshot of Consul is restored.
func TestHoldDoesNotReturn(t *testing.T) {
	t.Parallel()
	c, _, _ := opened(t, good)
	waits := true
	c.Suspend(true)
	c.SuspendWhile(func() bool { return waits })
	for i, step := range []struct{ waits, enforced bool }{{true, false}, {false, true}, {true, true}} {
		waits = step.waits
		later(c, start)
		if c.Enforced() != step.enforced {
			t.Errorf("step %d: enforced is %t", i, c.Enforced())
		}
	}
}

func TestLostLineDoesNotEndEnforcement(t *testing.T) {
	t.Parallel()
	c, path, log := opened(t, good)
	replace(t, path, strings.Replace(good, "enforce: true", "", 1))
	later(c, start)
	if !c.Enforced() || !strings.Contains(log.String(), "enforce: false") {
		t.Errorf("enforced is %t, and the log has:\n%s", c.Enforced(), log)
	}
}
