package messaging_test

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/host/hosttest"
	"github.com/quern-io/quern/actors/internal/messaging"
	"github.com/quern-io/quern/actors/internal/record"
)

// shard is a fake shard whose messages are strings.
type shard struct {
	*hosttest.Shard

	t        *testing.T
	cfg      messaging.OutboxConfig
	box      messaging.Outbox[string]
	inFlight *commit.Buffer // the commit in flight, or nil
	batches  []batch        // the deliveries in flight, oldest first
	released []string
	loads    []error

	invitations  [receivers][]uint64 // the rounds of those without an answer, oldest first
	opened       bool                // the next commit is in a joint
	joined       [receivers]bool     // the receiver is in that joint
	passed       func(to uint32, message string)
	copied       func(to uint32, number uint64)
	storesSingly bool // the store is not upgraded
}

type batch struct {
	queue   *messaging.OutboxQueue[string]
	entries []messaging.OutboxEntry[string]
}

var durable = messaging.OutboxConfig{Durable: true, MaxMessages: 3}

// newShard returns a shard whose outbox is loaded.
func newShard(t *testing.T, cfg messaging.OutboxConfig) *shard {
	t.Helper()
	s := activate(t, hosttest.New(t), cfg)
	s.Run()
	return s
}

// activate starts the load, which ends with the next call of Run.
func activate(t *testing.T, on *hosttest.Shard, cfg messaging.OutboxConfig) *shard {
	t.Helper()
	s := &shard{Shard: on, t: t, cfg: cfg}
	s.box.Init(s, cfg)
	s.box.Load()
	return s
}

func (s *shard) restart() *shard {
	s.box.Reset()
	return activate(s.t, s.Restart(), s.cfg)
}

// A message with one of these texts cannot be encoded or decoded, respectively.
const unencodable, undecodable = "unencodable", "undecodable"

func (*shard) Encode(b []byte, message string) ([]byte, error) {
	if message == unencodable {
		return nil, errors.New(message)
	}
	return append(b, message...), nil
}

func (*shard) Decode(b []byte) (string, int, error) {
	if string(b) == undecodable {
		return "", 0, errors.New(undecodable)
	}
	return string(b), len(b), nil
}

func (s *shard) Loaded(_ []messaging.OutboxEntry[string], err error) { s.loads = append(s.loads, err) }

func (s *shard) Send(q *messaging.OutboxQueue[string], entries []messaging.OutboxEntry[string]) {
	if slices.ContainsFunc(s.batches, func(b batch) bool { return b.queue.To() == q.To() }) {
		s.t.Errorf("a second batch to shard %d is in flight", q.To())
	}
	s.batches = append(s.batches, batch{q, slices.Clone(entries)})
}

func (s *shard) Released(entries []messaging.OutboxEntry[string]) {
	for _, e := range entries {
		s.released = append(s.released, e.Message)
	}
}

// A message with this text may not run ahead.
const costly = "costly"

func (*shard) MayRunAhead(_ uint32, message string, _ int) bool {
	return !strings.HasPrefix(message, costly)
}

func (s *shard) OpenJoint() bool {
	s.opened = true
	return true
}

func (s *shard) Pass(to uint32, message string, _ int) bool {
	if s.joined[to] {
		s.passed(to, message)
	}
	return s.joined[to]
}

func (s *shard) PassCopy(to uint32, e *messaging.OutboxEntry[string]) bool {
	if s.joined[to] {
		s.copied(to, e.Number)
	}
	return s.joined[to]
}

func (s *shard) MayStoreParcels() bool { return !s.storesSingly }

// stored returns the messages in the store, in the order of their records, and the number of those records.
func (s *shard) stored() (messages []string, records int) {
	err := s.Store.Scan(s.t.Context(), s.ID(), []byte{record.TableOutbox}, []byte{record.TableOutbox + 1}, func(key, value []byte) bool {
		list, err := record.ParseOutbox(key, value)
		for _, m := range list {
			messages = append(messages, string(m.Message))
		}
		records++
		return err == nil
	})
	if err != nil {
		s.t.Fatal(err)
	}
	return messages, records
}

func (s *shard) Invite(to uint32, round uint64) {
	s.invitations[to] = append(s.invitations[to], round)
}

func (s *shard) leaveJoint() {
	s.opened = false
	clear(s.joined[:])
	if s.box.Invites() {
		s.t.Error("an invitation still keeps the joint open")
	}
}

// add adds messages, and returns the number of the last one.
func (s *shard) add(to uint32, messages ...string) (number uint64) {
	for _, message := range messages {
		number = s.Next()
		s.box.Add(to, messaging.OutboxEntry[string]{Message: message, Number: number, Bytes: len(message)})
	}
	return number
}

func (s *shard) startCommit() {
	s.inFlight = new(commit.Buffer)
	if err := s.box.Encode(s.inFlight); err != nil {
		s.t.Fatal(err)
	}
	s.leaveJoint()
}

func (s *shard) endCommit() (resumed bool) {
	s.Commit(s.inFlight.Records...)
	s.inFlight = nil
	return s.box.Committed()
}

func (s *shard) commit() {
	s.startCommit()
	s.endCommit()
}

func (s *shard) rollback() {
	s.inFlight = nil
	s.box.Rollback()
	s.leaveJoint()
}

// send does the work of the sweeper and of the end of a quantum. It describes the deliveries in flight.
func (s *shard) send() string {
	if s.box.RetryDue(time.Now()) {
		s.box.Retry()
	}
	if s.box.Ready() {
		s.box.Send()
	}
	if field := s.box.Audit(s.inFlight != nil, 1000); field != "" {
		s.t.Fatalf("the invariant of %s does not hold", field)
	}
	var all []string
	for _, b := range s.batches {
		text := ""
		for _, e := range b.entries {
			text += e.Message[:1]
		}
		all = append(all, text)
	}
	return strings.Join(all, " ")
}

// expect checks the first letters of the messages in the deliveries that are in flight after a call of send.
func (s *shard) expect(when, want string) {
	s.t.Helper()
	if got := s.send(); got != want {
		s.t.Fatalf("%s: the batches in flight are %q, want %q", when, got, want)
	}
}

// finish ends the delivery with the given index.
func (s *shard) finish(i int, err error) {
	s.batches[i].queue.Finish(err)
	s.batches = slices.Delete(s.batches, i, i+1)
	s.Run()
}
