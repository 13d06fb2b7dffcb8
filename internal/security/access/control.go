package access

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/VictoriaMetrics/metrics"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/observe/problem"
	"github.com/quern-io/quern/internal/text/textfile"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/keyspace"
)

const (
	// pollEvery is how often the access file is read. A new text is loaded only after two
	// consecutive reads have returned it, so that a partially written file is not loaded.
	pollEvery = 250 * time.Millisecond
	// warnBefore is how long before a user's expiry the first warning is logged. warnEvery is the
	// interval at which the warning is repeated.
	warnBefore, warnEvery = 30 * 24 * time.Hour, 24 * time.Hour
)

// Control authorizes requests according to the current policy. A Control is safe for concurrent
// use. A nil *Control allows everything.
type Control struct {
	log        *slog.Logger
	set        *metrics.Set
	closed     bool           // see Options
	invalid    *metrics.Gauge // 1 while the file is invalid or unreadable
	state      atomic.Pointer[state]
	logged     reports
	stop       context.CancelFunc
	done       chan struct{}
	restricted restrictions

	following sync.Mutex // guards Control.file and Control.warned, because Suspend may be called while the file is polled
	file      file
	warned    time.Time
	// waits, if set, is a function that returns false once a suspension of the policy may end; see
	// SuspendWhile.
	waits atomic.Pointer[func() bool]

	mu        sync.Mutex // guards the fields below
	lasting   map[*Lasting]struct{}
	suspended bool // see Suspend
}

// state is a policy as it applies at a point in time. A state is immutable.
type state struct {
	policy  *Policy
	enforce bool
	// enforceUncertified is like enforce, for a caller without a certificate; see Options.Closed.
	enforceUncertified bool
	since              time.Time // when the state was created; the state is replaced if a user expires after this time
}

// Options limit the ways in which a policy can allow everything.
type Options struct {
	// MustEnforce makes a file invalid unless it has "enforce: true".
	MustEnforce bool
	// Closed limits a suspension to the callers that have a certificate. They are the only ones
	// that the cluster's nodes without an access file admit.
	Closed bool
}

// Open reads an access file, and reloads the file whenever it changes, until Close is called. The
// errors of Open name the file.
func Open(path string, o Options, log *slog.Logger, set *metrics.Set) (*Control, error) {
	c, err := load(path, o, log, set, time.Now())
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	c.stop = cancel
	go func() {
		defer close(c.done)
		tick := time.NewTicker(pollEvery)
		defer tick.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case now := <-tick.C:
				c.poll(now)
			}
		}
	}()
	return c, nil
}

// load is like Open, but does not start polling the file.
func load(path string, o Options, log *slog.Logger, set *metrics.Set, now time.Time) (*Control, error) {
	text, err := textfile.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("access file: %w", err)
	}
	policy, err := parse(text, o.MustEnforce)
	if err != nil {
		return nil, fmt.Errorf("access file %s: %w", path, err)
	}
	c := &Control{log: log, set: set, closed: o.Closed, done: make(chan struct{}), lasting: make(map[*Lasting]struct{})}
	c.file = file{path: path, mustEnforce: o.MustEnforce, taken: string(text), last: string(text)}
	c.invalid = set.GetOrCreateGauge("quern_access_file_refused", nil)
	c.adopt(policy, now)
	return c, nil
}

// Close stops polling the file.
func (c *Control) Close() {
	if c != nil {
		c.stop()
		<-c.done
	}
}

// poll applies the changes since the last poll: a modified file, or users that have expired.
func (c *Control) poll(now time.Time) {
	waits := c.waits.Load()
	released := waits != nil && !(*waits)()
	c.following.Lock()
	defer c.following.Unlock()
	if released {
		c.suspend(false)
	}
	policy, err := c.file.poll()
	switch {
	case err != nil:
		c.log.Error("access file is invalid; keeping the previous policy", slog.String("path", c.file.path), slog.Any("err", err))
		c.invalid.Set(1)
	case policy != nil:
		c.invalid.Set(0)
		c.adopt(policy, now)
	case c.Policy().endsBetween(c.state.Load().since, now):
		c.adopt(c.Policy(), now)
	case now.Sub(c.warned) >= warnEvery:
		c.warn(now)
	}
}

// A file tracks the contents of the access file.
type file struct {
	path        string
	mustEnforce bool
	taken, last string // the text that was last loaded or rejected, and the text from the last poll
	missing     bool   // whether the file was unreadable at the last poll
}

// poll returns the new policy, or an error, if the file has changed. poll reports each change only
// once, and returns nil, nil if there is nothing new.
func (f *file) poll() (*Policy, error) {
	text, err := textfile.ReadFile(f.path)
	if err != nil {
		logged := f.missing
		f.missing = true
		if logged {
			return nil, nil
		}
		return nil, err
	}
	settled := string(text) == f.last
	f.last = string(text)
	if !settled || (f.last == f.taken && !f.missing) {
		return nil, nil
	}
	f.taken, f.missing = f.last, false
	return parse(text, f.mustEnforce)
}

func parse(text []byte, mustEnforce bool) (*Policy, error) {
	p, err := Parse(text)
	switch {
	case err != nil:
		return nil, err
	case mustEnforce && !p.Enforce:
		return nil, errors.New("'enforce: false' allows all requests, so it needs a loopback address or --insecure (Config.Insecure), " +
			"and cannot be used with --secure: put 'enforce: true' in the file")
	}
	return p, nil
}

func (p *Policy) endsBetween(from, to time.Time) bool {
	for _, u := range p.users {
		if !u.ended(from) && u.ended(to) {
			return true
		}
	}
	return false
}

// Policy returns the current policy.
func (c *Control) Policy() *Policy { return c.state.Load().policy }

// FileRefused reports whether the file is invalid or unreadable, so that an earlier policy is in effect.
func (c *Control) FileRefused() bool { return c != nil && c.invalid.Get() > 0 }

// Remaining returns the time until each user expires, by name. It omits the users who never expire.
func (c *Control) Remaining() map[string]time.Duration {
	if c == nil {
		return nil
	}
	remaining := make(map[string]time.Duration)
	for _, u := range c.Policy().users {
		if !u.until.IsZero() {
			remaining[u.name] = time.Until(u.until)
		}
	}
	return remaining
}

// unenforced names the problem of a policy that allows everything.
const unenforced = "access not enforced"

// adopt makes p the current policy.
func (c *Control) adopt(p *Policy, now time.Time) {
	before := c.state.Load()
	c.mu.Lock()
	c.state.Store(&state{
		policy: p, since: now,
		enforce:            p.Enforce && !c.suspended,
		enforceUncertified: p.Enforce && (!c.suspended || c.closed),
	})
	c.mu.Unlock()
	if before != nil && before.policy != p {
		for _, u := range before.policy.users {
			c.set.UnregisterMetric(u.metric())
		}
	}
	about := []any{slog.String("path", c.file.path), slog.String("version", p.Version), slog.Int("users", len(p.users)), slog.Bool("enforce", p.Enforce)}
	if c.Enforced() {
		c.log.Info("access file loaded and enforced", append(about, problem.Solved(unenforced))...)
	} else {
		about = append(about, problem.AccessUnenforced.Until(unenforced))
		c.log.Warn("access file loaded but not enforced, because enforce is false or some nodes have no access file yet; all requests are allowed, and missing rights are logged", about...)
	}
	c.warn(now)
	c.decideAgain()
}

// metric returns the name of the gauge for the time until the user expires.
func (u *user) metric() string {
	return fmt.Sprintf("quern_access_remaining_seconds{user=%q}", u.name)
}

// warn logs the users that expire soon or have expired, and registers the expiry gauges.
func (c *Control) warn(now time.Time) {
	c.warned = now
	for _, u := range c.Policy().users {
		if u.until.IsZero() {
			continue
		}
		c.set.UnregisterMetric(u.metric())
		c.set.NewGauge(u.metric(), func() float64 { return time.Until(u.until).Seconds() })
		if u.ended(now.Add(warnBefore)) {
			c.log.Warn("a user in the access file expires soon or has expired", slog.String("user", u.name), slog.Time("until", u.until))
		}
	}
}

// Enforced reports whether a request is rejected if its caller lacks a required right.
func (c *Control) Enforced() bool { return c != nil && c.state.Load().enforce }

// Suspend suspends or resumes enforcement of the policy. Enforcement is suspended while some members
// of the cluster cannot enforce a policy. During a suspension, requests that would be rejected are
// allowed and logged, within the limit of Options.Closed.
func (c *Control) Suspend(on bool) {
	c.following.Lock()
	defer c.following.Unlock()
	c.suspend(on)
}

// suspend implements Suspend. The caller must hold c.following.
func (c *Control) suspend(on bool) {
	c.mu.Lock()
	changed := c.suspended != on
	c.suspended = on
	c.mu.Unlock()
	if changed {
		c.adopt(c.Policy(), time.Now())
	}
}

// SuspendWhile makes the Control call the given function several times per second from now on, and
// resume enforcement when it returns false. A later result of true does not suspend enforcement again.
func (c *Control) SuspendWhile(waits func() bool) { c.waits.Store(&waits) }

// Check returns nil if a caller may make a request, and otherwise the error to send to the caller.
// n describes the rights that the request's method requires. The argument request may be nil if
// those rights do not depend on the request's contents. Check may change a request for which [HasReadGuard] is true.
func (c *Control) Check(who *Caller, n *Need, request proto.Message) *failure.Error {
	if c == nil {
		return nil
	}
	return c.decide(c.identify(who), n, request)
}

// User returns an Info that holds only the name of the caller's user, and whether that user is
// unprivileged. No user is unprivileged unless the policy is being enforced. The Info is anonymous if
// the caller has no credential or an invalid one.
func (c *Control) User(who *Caller) *callinfo.Info {
	found := c.identify(who)
	if found.enforce {
		return cmp.Or(found.user.enforcedInfo, callinfo.Anonymous)
	}
	return cmp.Or(found.user.info, callinfo.Anonymous)
}

// Operates reports whether an enforced policy gives the caller the right to operate. c may be nil.
func (c *Control) Operates(who *Caller) bool {
	if c == nil {
		return false
	}
	found := c.identify(who)
	return found.under.enforce && found.refusal == nil && found.user.operate
}

// identify returns the caller's identity. The identity is cached until the policy or the caller's
// credential changes.
func (c *Control) identify(who *Caller) *identity {
	s, by := c.state.Load(), who.shown.Load()
	if who.found.under != s || who.found.by != by {
		who.found = s.identify(by)
	}
	return &who.found
}

// decide checks each right that the request needs, and returns the error for the first right that
// the caller lacks.
func (c *Control) decide(who *identity, n *Need, request proto.Message) *failure.Error {
	if n == nil {
		return c.refuse(who, right{}, failure.New(failure.Denied, "the method does not declare its required rights"))
	}
	for i := 0; ; i++ {
		r, more := n.at(request, i)
		switch {
		case !more && n.imports && !who.user.operate && c.Restricts(request):
			return c.refuse(who, right{verb: operate}, nil)
		case !more:
			who.dropReadGuards(n, request)
			return nil
		case r.verb == anything:
		case who.refusal != nil:
			return c.refuse(who, r, who.refusal)
		case !who.user.has(&r):
			return c.refuse(who, r, nil)
		}
	}
}

// refuse counts and logs a denied request, and returns the error if the policy is enforced. If the
// argument refusal is nil, refuse creates an error that names the missing right.
func (c *Control) refuse(who *identity, r right, refusal *failure.Error) *failure.Error {
	if refusal == nil {
		refusal = lacking(who.user, r)
	}
	enforce := who.enforce
	c.set.GetOrCreateCounter(fmt.Sprintf("quern_access_refusals_total{user=%q,reason=%q,enforced=\"%t\"}", who.user.name, refusal.Reason, enforce)).Inc()
	if text := who.user.name + " " + refusal.Message; c.logged.first(time.Now(), text) {
		c.log.Warn("a caller lacks a right that its request requires", slog.Bool("refused", enforce), slog.String("user", who.user.name),
			slog.String("reason", refusal.Reason.String()), slog.String("lacks", refusal.Message))
	}
	if !enforce {
		return nil
	}
	return refusal
}

// maxKind is the maximum length of a kind name that is echoed in an error.
const maxKind = 255

// lacking returns an error that names a right that the user does not have. If the key or the kind
// is invalid, the error reports the invalid key or kind instead.
func lacking(u *user, r right) *failure.Error {
	if r.verb == read || r.verb == write {
		if e, wrong := errors.AsType[*failure.Error](keyspace.Check(r.key)); wrong && !r.all {
			return e
		}
		if r.kind == "" || len(r.kind) > maxKind {
			return failure.New(failure.UnknownKind, "the kind name in the request is empty or too long: it must be 1 to %d bytes long", maxKind)
		}
	}
	if u.name == anonymous {
		return failure.New(failure.Unauthenticated, "%s", r)
	}
	return failure.New(failure.Denied, "%s", r)
}

// reports limits the rate of logging. In each period of length reportEvery, each text is logged
// once, and the number of logged texts is limited to maxReports.
type reports struct {
	mu    sync.Mutex // guards the fields below
	texts map[string]struct{}
	from  time.Time
}

const (
	reportEvery = time.Minute
	maxReports  = 100
)

// first reports whether text should be logged.
func (r *reports) first(now time.Time, text string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.texts == nil || now.Sub(r.from) >= reportEvery {
		r.texts, r.from = make(map[string]struct{}), now
	}
	if _, logged := r.texts[text]; logged || len(r.texts) >= maxReports {
		return false
	}
	r.texts[text] = struct{}{}
	return true
}
