package grains

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/jsonvalue"
)

// Some uses of this package almost always give a result that the program does not intend, so they fail the turn.

// A mistake is the format of a message, whose argument is a declaration.
type mistake string

const (
	sameTime mistake = "Put has replaced an entry of %s whose key ends with t.Now(), which is the same for all turns of a millisecond; " +
		"use a feed, or end the key with t.ID(); to replace the entry on purpose, call Has or Get first"
	ownPeriod mistake = "the period of KeepFor applies to all entries of %s, but Keeps has got the collection without it; " +
		"declare one collection for each period, and pass the result of KeepFor to Keeps"
	callOptions mistake = "a message of %s ignores IdempotencyKey and Guarded, so each Send is applied; " +
		"put the ID or the token into the request, and check it in the handler"
	afterDelete mistake = "Put has added an entry to %s after t.Delete(), which removes it when the turn ends; to start over, use Clear"
	lostFeed    mistake = "a subscription to %s has begun after t.Delete(), which ends it when the turn ends; to start over, use Trim"
	lostTask    mistake = "the task %s never runs, because the turn that starts it also deletes its grain; delete the grain when the task's result arrives"
	lostMessage mistake = "the delayed message %s is never sent, because the turn that sends it also deletes its grain; send it without a delay, or delete the grain later"
	twoNames    mistake = "a message or task of %s has two options Named, and only the last name can cancel or replace it"
	// This mistake fails no turn, because the node corrects it.
	changingRead mistake = "the read %s has changed the state, and the change was undone; work on a copy, or make the method a write"
)

var errExpiryAfterDelete = errors.New("ExpireAt has set an expiry after t.Delete(), which removes it when the turn ends; " + startOver)

const startOver = "to leave something behind, reset the state instead of deleting the grain"

// warn logs a mistake that is uncertain or has been corrected, once for each declaration.
func (m *machine) warn(log *slog.Logger, key string, what mistake, of fmt.Stringer) {
	if _, again := m.warned.LoadOrStore([2]string{string(what), of.String()}, true); !again {
		log.Warn("the program probably gets a wrong result", slog.String("kind", string(m.name)), slog.String("key", key),
			slog.String("err", fmt.Sprintf(string(what), of)))
	}
}

// failTurn fails a turn for a mistake. The caller must not hold the lock of the effects.
func failTurn(t AnyTurn, what mistake, of fmt.Stringer) {
	t.more().fail(fmt.Errorf(string(what), of)) // the end of the turn adds the reason
}

// noteRead records that the handler has read a collection. It requires the lock.
func (v *View) noteRead(c *collection) {
	if c.timed {
		v.clock.readTimed = true
	}
}

// keyTimes records where the times at the ends of a table's keys come from. One Put does not show that, because a
// time that was truncated, or taken from the request or the state, sometimes equals the result of Now too.
type keyTimes struct {
	// fromNow is set once a key has had the time of its turn, and that time was not round.
	// fromElsewhere is set once a handler has called Now, but has put a key with another time.
	fromNow, fromElsewhere atomic.Bool
}

// endsWithNow reports whether a key of a timed table ends with a result of Now, and the handler has
// read no timed table. It records the key's time, and requires the lock.
func (v *View) endsWithNow(c *collection, key unsafe.Pointer) bool {
	if v.clock.readTimed {
		return false
	}
	now, told := v.clock.now, v.clock.told
	if slow := v.access.slow; slow != nil {
		now = slow.lastNow.Load()
		told = now != 0
	}
	if !told {
		return false
	}
	times := v.machine.keyTimes[c.Name]
	at := (*time.Time)(unsafe.Add(key, c.keys[len(c.keys)-1].offset))
	isNow := at.Equal(time.UnixMilli(now))
	switch { // all shards share the flags, so they are written only once
	case !isNow && !times.fromElsewhere.Load():
		times.fromElsewhere.Store(true)
	case isNow && !kind.IsRoundTime(now) && !times.fromNow.Load():
		times.fromNow.Store(true)
	}
	if v.clock.puts != nil {
		(*v.clock.puts)[timedPut{c.Name, at.UnixMilli()}] = true
		return false
	}
	return isNow
}

// suspectSameTime is called if Put has replaced an entry whose key ends with a result of Now. It fails the turn only
// if that is no coincidence, and warns if it may be none.
func suspectSameTime(t AnyTurn, c *collection) {
	m, v := t.ownKind(), t.reader()
	if v.access.slow == nil && v.turn.Outside != nil {
		v.access.check(kind.ErrMiss) // unwinds the handler, whose rerun has a probe
	}
	later, now := v.probeKeyTimes(), v.millis()
	times := m.keyTimes[c.Name]
	switch fromNow, fromElsewhere := times.fromNow.Load(), times.fromElsewhere.Load(); {
	case later[timedPut{c.Name, now}]: // the key does not follow the clock
	case later[timedPut{c.Name, now + 1}], fromNow && !fromElsewhere:
		failTurn(t, sameTime, c)
	case fromNow || !fromElsewhere:
		m.warn(v.turn.Log(), t.Key(), sameTime, c)
	}
}

// timedPut describes a Put by the time at the end of its key, in Unix milliseconds.
type timedPut struct {
	table string
	at    int64
}

// probeKeyTimes returns what the handler would put a millisecond later, or nil if the turn has no probe. Slow
// handlers and the steps of transactions have none, so keyTimes decides for them.
func (v *View) probeKeyTimes() map[timedPut]bool {
	r := v.clock.probe
	if r == nil {
		return nil
	}
	clock := &r.turn.clock
	if clock.puts == nil {
		clock.now = v.millis() + 1
		clock.puts = &map[timedPut]bool{}
		entries := &repeatEntries{Entries: v.access.entries, access: &r.turn.access}
		r.Run(context.Background(), &kind.SlowRun{Entries: entries})
		entries.undo(&v.access, false)
	}
	return *clock.puts
}

// checkLostWork reports the tasks and the delayed messages to other grains that a turn has started and not canceled,
// although it deletes the grain with the given key.
func (m *machine) checkLostWork(sent []kind.Message, key string) error {
	for i := range sent {
		switch one := &sent[i]; {
		case one.Due == 0, kind.Cancels(sent[i+1:], one.Name):
		case one.Timeout != 0:
			return failure.New(failure.HandlerFailed, string(lostTask), m.findTask(one.Method))
		case one.Key != key || !m.isNamed(Name(one.Kind)):
			return failure.New(failure.HandlerFailed, string(lostMessage), one.Kind+"/"+one.Method)
		}
	}
	return nil
}

// comparableJSON returns the JSON of a state's value, or nil if it cannot be encoded. That must not prevent a deletion.
func (s *state) comparableJSON() (text []byte) {
	_ = catchPanic(func() error {
		text = s.sharedState.stateJSON(s)
		return nil
	})
	return text
}

// checkLostFields reports a field that a handler has set to anything but zero since it deleted its grain. The argument is the
// state's JSON at that moment.
func (s *state) checkLostFields(whenDeleted []byte) error {
	now := s.comparableJSON()
	if now == nil || bytes.Equal(now, whenDeleted) {
		return nil
	}
	path, found := jsonvalue.Gained(whenDeleted, now, s.sharedState.newState().comparableJSON())
	if !found {
		return nil
	}
	return fmt.Errorf("the handler has set state%s after t.Delete(), which removes it when the turn ends; %s", path, startOver)
}

// checkReplacements reports a message or a task that would replace one of the same turn for another method or recipient.
// Only a reminder to the grain itself, which has the given key, may be replaced by one with another request.
func (m *machine) checkReplacements(sent []kind.Message, key string) error {
	var scheduled map[string]*kind.Message
	for i := range sent {
		one := &sent[i]
		if one.Name == "" {
			continue
		}
		if first := scheduled[one.Name]; first != nil && !one.Cancel && !m.mayReplace(first, one, key) {
			return fmt.Errorf("%s/%s to %s and %s/%s to %s both have the name %q, so the second would cancel the first; "+
				"give each its own name, or call t.Cancel between them", first.Kind, first.Method, first.Key, one.Kind, one.Method, one.Key, one.Name)
		}
		if one.Due == 0 { // it is a cancellation, or leaves at once
			delete(scheduled, one.Name)
			continue
		}
		if scheduled == nil {
			scheduled = make(map[string]*kind.Message)
		}
		scheduled[one.Name] = one
	}
	return nil
}

// mayReplace reports whether nothing is lost if the second of two messages of a grain replaces the first.
func (m *machine) mayReplace(first, second *kind.Message, key string) bool {
	if !m.sameTarget(first, second) {
		return false
	}
	if first.Timeout == 0 && first.Key == key && m.isNamed(Name(first.Kind)) {
		return true
	}
	return bytes.Equal(encodedRequest(first), encodedRequest(second))
}

func encodedRequest(of *kind.Message) []byte {
	if of.Value == nil {
		return of.Request
	}
	request, _ := of.Value.Append([]byte{}) // method.pack has validated it
	return request
}

// sameTarget reports whether two messages of this kind are for the same method or task of the same grain.
func (m *machine) sameTarget(a, b *kind.Message) bool {
	sameKind := a.Kind == b.Kind || (m.isNamed(Name(a.Kind)) && m.isNamed(Name(b.Kind)))
	return sameKind && a.Key == b.Key && a.Method == b.Method && (a.Timeout == 0) == (b.Timeout == 0)
}

// checkNames reports options that give a message or a task two names.
func (m *method) checkNames(t AnyTurn, options []SendOption) {
	name := ""
	for i := range options {
		o := &options[i]
		if o.is != optionName {
			continue
		}
		if name != "" && name != o.text {
			failTurn(t, twoNames, m)
		}
		name = o.text
	}
}
