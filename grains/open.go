package grains

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/plan"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// Decode implements kind.State. It only seals the state, which means keeping the record in memory
// undecoded. Decoding can run user code that may panic or hang, so decoding is left to the first
// turn that needs the value; see Open.
func (s *state) Decode(record []byte) error {
	if rest, marked := kind.CutMark(record); marked {
		if record = rest; len(rest) == 0 {
			s.clear()
			return nil
		}
	}
	if _, err := s.sharedState.envelope(record); isTooNew(err) {
		return err
	}
	s.seal(bytes.Clone(record), nil)
	s.meta.expires = kind.ExpiryOf(record)
	return nil
}

// seal replaces the state with an undecoded record, which is nil if the value is lost. The expiry stays.
func (s *state) seal(record []byte, unreadable error) {
	expires := s.Due()
	s.clear()
	s.meta = &stateMeta{undecoded: &undecoded{record: record, unreadable: unreadable}, expires: expires}
	s.meta.measured(len(record))
}

// envelope decodes a record, but not the state inside the record. The result shares memory with the record.
func (m *machine) envelope(record []byte) (e kind.Entry, err error) {
	tooNew := false
	for len(record) > 0 {
		field, wireType, n := protowire.ConsumeTag(record)
		if n < 0 {
			return e, protowire.ParseError(n)
		}
		switch record = record[n:]; {
		case field == fieldVersion && wireType == protowire.VarintType:
			var version uint64
			version, n = protowire.ConsumeVarint(record)
			e.Version = uint32(version)
		case field == fieldType && wireType == protowire.Fixed32Type:
			e.Type, n = protowire.ConsumeFixed32(record)
		case field == fieldState && wireType == protowire.BytesType:
			e.Value, n = protowire.ConsumeBytes(record)
		case field == kind.FieldExpires && wireType == protowire.VarintType:
			_, n = protowire.ConsumeVarint(record)
		default:
			tooNew, n = true, protowire.ConsumeFieldValue(field, wireType, record)
		}
		if n < 0 {
			return e, protowire.ParseError(n)
		}
		record = record[n:]
	}
	if tooNew || e.Version > m.states.version {
		return e, m.states.tooNew(e.Version)
	}
	return e, nil
}

var errDecodeHangs = errors.New("its Upgrade function or an unmarshaler did not return")

// Open implements kind.Opener. If Open fails, the state stays sealed and the next turn tries
// again.
func (s *state) Open(t *kind.Turn) error {
	if r := s.undecoded(); r.record == nil && r.unreadable == nil {
		return nil
	}
	return s.unseal(t)
}

func (s *state) unseal(t *kind.Turn) error {
	m, record, err := s.sharedState.machine, s.undecoded().record, s.undecoded().unreadable
	if record != nil {
		var read *state
		if read, err = m.decodeSupervised(t, record); err == nil {
			s.take(read)
			s.meta = read.meta
			m.reportUnknown(t, s.undecoded().unknown)
			return nil
		}
		s.seal(record, err)
	}
	attrs := []any{slog.String("kind", string(m.name)), slog.String("key", t.Key()), slog.Any("err", err)}
	if p, ok := errors.AsType[*panicError](err); ok {
		attrs = append(attrs, slog.String("stack", p.stack))
	}
	t.Log().Error("a grain's state cannot be read", attrs...)
	if e, bare := err.(mismatchError); bare {
		return failure.Wrap(kind.ErrUnreadable, failure.Internal, "%s/%s %s", m.stored, t.Key(), string(e))
	}
	return failure.Wrap(kind.ErrUnreadable, failure.Internal, "%s/%s cannot be read: %s", m.stored, t.Key(), excerpt(err))
}

// readable reports whether the state can be opened. It does not repeat a failure, so that
// an operator can inspect or delete a grain whose Upgrade hangs.
func (s *state) readable(t *kind.Turn) bool {
	return s.undecoded().unreadable == nil && s.Open(t) == nil
}

// reportUnknown logs the first state of the kind that has unknown members.
func (m *machine) reportUnknown(t *kind.Turn, unknown *plan.Unknown) {
	const maxNames = 10
	if unknown == nil || t.Outside == nil || m.reportedUnknown.Swap(true) { // turns that list keys have no logger
		return
	}
	names := unknown.Names()
	t.Log().Warn("stored states have fields that their Go type lacks, as is usual during a rollout; the data is preserved",
		slog.String("kind", string(m.name)), slog.String("key", t.Key()), slog.Any("members", names[:min(len(names), maxNames)]))
}

// panicError is a panic that occurred while a record was being decoded.
type panicError struct {
	reason any
	stack  string
}

func (e *panicError) Error() string { return fmt.Sprintf("decoding panicked: %v", e.reason) }

// supervise runs a function that decodes or upgrades a value, under the same time limit as a handler.
func supervise(t *kind.Turn, decode func() error) error {
	if t.Outside == nil {
		return catchPanic(decode)
	}
	call := t.Outside.Begin()
	err := catchPanic(decode)
	t.Outside.End(call)
	return err
}

func catchPanic(decode func() error) (err error) {
	defer func() {
		if reason := recover(); reason != nil {
			err = &panicError{reason, string(debug.Stack())}
		}
	}()
	return decode()
}

// decodeSupervised is like decode; see supervise.
func (m *machine) decodeSupervised(t *kind.Turn, record []byte) (s *state, err error) {
	err = supervise(t, func() (err error) {
		s, err = m.decode(record)
		return err
	})
	return s, err
}

// decode decodes the state in a record.
func (m *machine) decode(record []byte) (*state, error) {
	e, err := m.envelope(record)
	if err != nil {
		return nil, err
	}
	s := m.newState()
	_, complete, err := m.states.read(e, s.value())
	if err != nil {
		return nil, err
	}
	var unknown *plan.Unknown
	if !complete {
		unknown = m.form.plan.Unknown(e.Value)
	}
	vacant := bytes.HasPrefix(record, []byte(vacantMark)) && s.empty() // an upgrade may have added data
	expires := kind.ExpiryOf(record)
	if vacant || expires != 0 || unknown != nil || e.Version < m.states.version || !m.form.fixed() {
		s.meta = &stateMeta{vacant: vacant, expires: expires}
		s.meta.keep(unknown)
		s.meta.measured(len(e.Value))
	}
	return s, nil
}

// showRecord returns the JSON state of an unreadable record. If the record has no valid JSON
// state, showRecord returns the whole record as a base64 string.
func showRecord(record []byte) ([]byte, error) {
	var e storev1.GrainState
	if proto.Unmarshal(record, &e) == nil && e.GetType() == 0 && plan.ValidJSON(e.GetState()) {
		return e.GetState(), nil
	}
	return json.Marshal(record)
}
