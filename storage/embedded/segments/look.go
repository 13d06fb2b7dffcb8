package segments

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"time"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/internal/payload"
)

// The shippers of a store's replicas know of each other only through the place, at which each looks every
// few seconds while the log grows. Usually one of them is active, and the others stand by.
//
//   - A shipper becomes active if the place still lacks entries that its replica had at the previous look.
//   - An active shipper stands by if it sees a new segment of a writer with a lower tag.
//   - A shipper whose replica cannot continue the chain leaves some looks to the others, and then begins
//     a new chain. Everybody follows the newest chain.
//
// So the job goes to a node that has the setting, reaches the place and keeps up, whatever the reason why
// another node does not. The shipper of an exclusive store waits for nobody.
//
// If the shipper of an exclusive store finds a newer chain while it runs, a copy of the store has begun that one.
// The shipper reports this and continues its own chain. It begins a new one only with its node's next backup,
// because two copies that answered each other with backups would soon displace all earlier ones. A replica that
// finds the chain of a running copy reports it too, and ships nothing until an operator asks for a backup.

const (
	// lookEvery is the average interval between two looks.
	lookEvery = 5 * time.Second
	// baseEvery is how often the shipper of an idle store checks that its backup and its log still exist.
	baseEvery = 10 * time.Minute
	// gapLooks is the number of looks at which nobody must have continued a chain before it is replaced.
	gapLooks = 4
)

// errNoChain means that the place has no segment of the store.
var errNoChain = errors.New("the log is missing")

// isGap reports whether err means that this replica cannot continue the newest chain.
func isGap(err error) bool {
	return errors.Is(err, storage.ErrLogGap) || errors.Is(err, errNoChain) || unusable(err)
}

// view is what a shipper knows about its place.
type view struct {
	// tip is the last segment of the newest chain, or zero. That chain has no hole after the position whole.
	tip   Segment
	whole uint64
	// trusted is set if the store has confirmed that the tip's chain is its own history.
	trusted bool
	// listed is the last key that a listing has returned. outranked is set if the last listing has
	// shown a writer with a lower tag.
	listed    string
	outranked bool
	// owed is the end of the store's log at the previous look.
	owed uint64
	// stalls counts the consecutive looks at which the store could not continue from the same tip.
	stalls int

	// audited is the point at which the next audit continues, or no point if it begins at the base.
	audited Point
	// forgotten is the newest chain whose tip has disappeared.
	forgotten string
	// loss describes something that has disappeared, until reportLoss has judged it.
	loss error
	// onlyWitness is set while this shipper knows of damage that the others cannot see in a listing.
	onlyWitness bool
	// claiming is set during the cycle that Claim has asked for, and takingOver is then its argument.
	claiming, takingOver bool
	// rival is the newest chain of another copy of the store, and fork says that such a copy has continued this
	// shipper's chain. Both last until the shipper begins a chain.
	rival string
	fork  error
	// joined is the last chain that was trusted, and foreign the last one that has proved to be another history.
	// For the sample, see confirm.go.
	joined, foreign string
	sample          sample
	// agreed has the overlaps that the audits have compared since the base was agreedFrom.
	agreed     map[overlap]bool
	agreedFrom Point

	nextLook, nextBase time.Time
	baseRead           time.Time
	baseChanged        bool
	lookErr            error
}

// lookIsDue reports whether the shipper should look at the place, given the end of the store's log.
func (s *Shipper) lookIsDue(now time.Time, end uint64) bool {
	s.mu.Lock()
	recheck, anchored := s.mu.recheck || s.claiming, s.anchored()
	s.mu.recheck = false
	s.mu.Unlock()
	grows := end > s.tip.Last
	if recheck || (!anchored && s.rival == "") || (grows && now.Sub(s.baseRead) >= auditEvery) {
		s.nextBase = now
	}
	if recheck {
		return true
	}
	atRest := s.trusted && s.lookErr == nil && (s.cfg.Store.Info().Exclusive || !grows)
	return !now.Before(s.nextLook) && (!atRest || !now.Before(s.nextBase))
}

// look finds the tip, and decides whether this shipper is active.
func (s *Shipper) look(ctx context.Context, end uint64) error {
	defer func() { s.nextLook = time.Now().Add(lookEvery*4/5 + rand.N(lookEvery*2/5)) }()
	before, wasActive, exclusive := s.tip, s.active, s.cfg.Store.Info().Exclusive
	if err := s.audit(ctx); err != nil {
		return err
	}
	if err := s.survey(ctx); err != nil {
		return err
	}
	if s.fork != nil || (s.rival != "" && s.claiming) {
		fresh, err := s.cfg.Store.LogEnd(ctx)
		if err != nil {
			return err
		}
		return s.begin(ctx, fresh, cmp.Or(s.fork, errTwoWriters))
	}
	ships := exclusive || s.tip.Last < s.owed
	if wasActive {
		ships = exclusive || !s.outranked
	}
	s.owed = end
	if s.tip != before {
		s.stalls = 0
	}
	if s.trusted && (s.active || !ships) && s.tip.Last <= end {
		s.active = ships
		return nil
	}
	// The store must have caught up with the tip before it can judge it.
	fresh, err := s.cfg.Store.LogEnd(ctx)
	if err != nil {
		return err
	}
	switch {
	case s.trusted && (s.active || !ships) && s.tip.Last <= fresh.Number:
	case exclusive:
		err = s.join(ctx)
	default:
		err = s.joinOthers(ctx, fresh)
	}
	if !isGap(err) {
		s.active = err == nil && ships
		return err
	}
	s.active, s.trusted = false, false
	s.stalls++
	// After a rollback, the other history is there from the start, and does not grow.
	if errors.Is(err, errForeign) && (s.joined != "" || (before.Chain != "" && s.tip != before)) {
		s.rival = s.tip.Chain
	}
	if !exclusive && s.rival != "" {
		if s.claiming {
			return s.begin(ctx, fresh, errTwoWriters)
		}
		return nil
	}
	if exclusive && wasActive && before.end().Before(s.tip.end()) && s.tip.Writer != s.writer {
		err = errTwoWriters
	}
	if exclusive || s.stalls >= gapLooks || (errors.Is(err, errNoChain) && (s.stalls > 1 || s.takingOver)) {
		return s.begin(ctx, fresh, err)
	}
	return nil
}

// distrust records that the store cannot continue the tip, and makes the next cycle look.
func (s *Shipper) distrust() {
	s.active, s.trusted = false, false
	s.nextLook = time.Time{}
}

// survey reads the base if that is due, and lists the segments that are new.
func (s *Shipper) survey(ctx context.Context) error {
	if s.place == nil {
		place, source, err := s.cfg.Open()
		if err != nil {
			return err
		}
		s.place, s.source = place, source
	}
	base, err := s.readBase(ctx)
	if err != nil {
		return err
	}
	s.outranked = false
	if s.active && s.cfg.Store.Info().Exclusive {
		return s.listNew(ctx, s.tip.key())
	}
	// The first listing begins at the base. It begins again at the start if the log ends before the base.
	for _, after := range []string{max(s.listed, base.key()), s.listed} {
		if err := s.listNew(ctx, after); err != nil || s.listed >= base.key() {
			return err
		}
	}
	return nil
}

// readBase returns the point of the newest backup, or the start of the source.
func (s *Shipper) readBase(ctx context.Context) (Point, error) {
	s.mu.Lock()
	base := s.mu.base
	s.mu.Unlock()
	if !time.Now().Before(s.nextBase) {
		found, err := s.cfg.Base(ctx, s.takingOver)
		if err != nil {
			return Point{}, err
		}
		s.baseRead = time.Now()
		s.nextBase = s.baseRead.Add(baseEvery)
		s.baseChanged = found != base
		if found.Chain < base.Chain { // within a chain, the backups of replicas may finish in any order
			s.loss = fmt.Errorf("the newest backup in %s is missing or incomplete", s.place)
		}
		s.mu.Lock()
		if s.mu.base == base { // otherwise this node has just finished a newer backup
			s.mu.base = found
		}
		base = s.mu.base
		s.mu.Unlock()
	}
	if base.Chain == "" {
		return Start(s.source), nil
	}
	return base, nil
}

// listNew moves the tip through the segments whose keys follow a text.
func (s *Shipper) listNew(ctx context.Context, after string) error {
	all, _, err := list(ctx, s.place, root+s.source+"/", after, unlimited)
	alone := s.active && s.cfg.Store.Info().Exclusive
	for _, found := range all {
		if alone && found.Chain != s.tip.Chain && found.Writer != s.writer {
			s.rival = max(s.rival, found.Chain)
			continue
		}
		s.listed = found.key()
		if found.Chain == s.tip.Chain && found.Writer < s.writer {
			s.outranked = true
		}
		if !s.tip.end().Before(found.end()) {
			continue
		}
		if found.Chain != s.tip.Chain {
			s.trusted = false
			s.sample = sample{}
		} else if found.Commits > 0 || s.sample.Chain == "" {
			s.sample = sample{found, s.tip}
		}
		if found.Chain != s.tip.Chain || found.After > s.tip.Last {
			s.whole = found.After
		}
		s.tip, s.active = found, false
	}
	return err
}

// join has the store confirm that its log continues from the tip.
func (s *Shipper) join(ctx context.Context) error {
	if s.tip.Chain == "" {
		return errNoChain
	}
	r := reader{place: s.place}
	if err := r.load(ctx, s.tip); err != nil {
		return err
	}
	if err := s.confirm(ctx, r.end); err != nil {
		return err
	}
	_, err := s.cfg.Store.ReadLog(ctx, r.end, func(_ uint64, batches []byte) bool {
		first := builder{marks: s.cfg.Marks, batches: batches}
		if payload.Walk(batches, &first) == nil && first.latest > 0 { // ship reports a malformed commit
			s.Behind(time.UnixMilli(first.latest))
		}
		return false
	})
	if err != nil {
		return err
	}
	s.next = r.end
	s.trusted = true
	s.stalls = 0
	return nil
}

// begin starts a chain at the end of the store's log. The cause says why the previous chain has ended.
func (s *Shipper) begin(ctx context.Context, end storage.Position, cause error) error {
	s.mu.Lock()
	previous := max(s.tip.Chain, s.mu.base.Chain, s.forgotten, s.rival)
	s.mu.Unlock()
	chain := nextChain(s.source, previous)
	if previous == "" && !s.cfg.Store.Info().Exclusive {
		chain = firstChain(s.source)
	}
	s.kept = end.Number
	s.builder.begin(Point{Chain: chain, Position: end.Number}, s.writer)
	if err := s.put(ctx, end, time.Now()); err != nil {
		return fmt.Errorf("begin a new log: %w", err)
	}
	s.whole, s.stalls = end.Number, 0
	s.trusted, s.active = true, true
	if previous != "" {
		s.cfg.Gap(cause)
	}
	s.loss, s.fork = nil, nil
	s.rival = ""
	s.cfg.Logger.InfoContext(ctx, "continuous backup began", slog.String("path", s.place.String()+"/"+root+chain))
	return nil
}
