package grains

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"math"
	"reflect"
	"slices"
	"sync"
	"unsafe"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/plan"
)

// ValueUpgrade converts the stored values of a collection to its value type V. Create one with
// [UpgradeValue], and pass it to [NewTable] or [NewFeed].
type ValueUpgrade[V any] struct {
	from     int
	old      valueType
	read     func(value []byte) (V, error)
	problems []string
}

// UpgradeValue converts values that were stored while the collection's value type was Old. The
// argument "from" is the version of those values. The first value type is version 1, and each later
// type adds one. A collection must keep an upgrade from every earlier version directly to its
// current type.
//
// The function convert runs each time that a handler reads such a value. The entry is stored in the
// new version only if a handler puts the entry again.
func UpgradeValue[Old, V any](from int, convert func(old Old) (V, error)) ValueUpgrade[V] {
	old := newCoder[Old]()
	u := ValueUpgrade[V]{from: from, old: old.valueType(), problems: problemsOf(reflect.TypeFor[Old]())}
	if convert == nil {
		u.problems = append(u.problems, "the function passed to UpgradeValue is nil")
	}
	u.read = func(b []byte) (value V, err error) {
		was, err := old.decode(b, own(old.message != nil), false)
		if err != nil {
			return value, err
		}
		if value, err = convert(was); err != nil {
			return value, fmt.Errorf("the upgrade from version %d failed: %w", from, err)
		}
		return value, nil
	}
	return u
}

// valueType describes a current or former value type of a collection.
type valueType struct {
	// This function returns an empty value, and is nil for a plain Go type.
	empty func() proto.Message
	// hash returns kind.Entry.Type. The hash is computed on first use, because the name of a
	// message may not be available during package initialization.
	hash func() uint32
}

func (c coder[T]) valueType() valueType {
	if c.message == nil {
		return valueType{hash: func() uint32 { return 0 }}
	}
	empty := func() proto.Message {
		m, _ := any(c.message()).(proto.Message)
		return m
	}
	return valueType{empty, sync.OnceValue(func() uint32 { return typeHash(proto.MessageName(empty())) })}
}

// valueForm encodes and decodes the values of a collection. Its methods may be called
// concurrently.
type valueForm[V any] struct {
	of       *collection
	coder    coder[V]
	typ      valueType
	version  uint32
	upgrades []ValueUpgrade[V]
}

// newValueForm returns the description of V. It also records the transcoder, and any problems with
// V or the upgrades, in the collection c.
func newValueForm[V any](c *collection, upgrades []ValueUpgrade[V]) *valueForm[V] {
	f := &valueForm[V]{of: c, coder: newCoder[V](), version: 1}
	f.typ, c.values, c.valueType = f.coder.valueType(), f, reflect.TypeFor[V]()
	c.problems = append(c.problems, problemsOf(reflect.TypeFor[V]())...)
	for _, u := range upgrades {
		c.problems = append(c.problems, u.problems...)
		switch {
		case u.from < 1 || u.from >= math.MaxInt32:
			c.problems = append(c.problems, fmt.Sprintf("an UpgradeValue converts from version %d, but versions range from 1 to %d", u.from, math.MaxInt32-1))
		case f.upgrade(uint32(u.from)) != nil:
			c.problems = append(c.problems, fmt.Sprintf("it has two upgrades from version %d", u.from))
		default:
			f.upgrades, f.version = append(f.upgrades, u), max(f.version, uint32(u.from)+1)
		}
	}
	return f
}

// upgrade returns the upgrade from a version, or nil if there is none.
func (f *valueForm[V]) upgrade(version uint32) *ValueUpgrade[V] {
	if i := slices.IndexFunc(f.upgrades, func(u ValueUpgrade[V]) bool { return uint32(u.from) == version }); i >= 0 {
		return &f.upgrades[i]
	}
	return nil
}

// typeOf returns the value type of a version.
func (f *valueForm[V]) typeOf(version uint32) (valueType, error) {
	if version == f.version {
		return f.typ, nil
	}
	if version > f.version {
		return valueType{}, failure.New(failure.StateTooNew, "was stored by version %d of its collection, but this node has version %d; retry after the node is upgraded", version, f.version)
	}
	if u := f.upgrade(version); u != nil {
		return u.old, nil
	}
	return valueType{}, fmt.Errorf("it was stored by version %d of its collection, and there is no upgrade from that version", version)
}

// encode appends the record of a value, after making sure that the record can be decoded again. f
// may be nil, because the caller checks the collection afterwards.
func (f *valueForm[V]) encode(b []byte, value V, at int64) (record []byte, err error) {
	if f == nil {
		return nil, nil
	}
	b = kind.Entry{Version: f.version, Type: f.typ.hash(), Time: at}.Append(b)
	start := len(b)
	if c := f.coder; c.message == nil && c.plan.Flat() == nil { // encoding does not check that a marshaler's output can be read back
		own := value
		_, err = c.plan.Check(unsafe.Pointer(&own))
		err = describeInvalid(err)
	}
	if err == nil {
		b, err = f.coder.append(b, value, own(f.coder.message != nil))
	}
	switch {
	case err != nil:
		return nil, failure.Wrap(err, failure.HandlerFailed, "cannot store a value in %s: %v; the change was undone", f.of, err)
	case len(b)-start > MaxEntryBytes:
		return nil, failure.New(failure.Limit, "a value of %s is too large: %d bytes, limit %d", f.of, len(b)-start, MaxEntryBytes)
	}
	return b, nil
}

// decode returns the value in a record, and the time at which the value was appended.
func (f *valueForm[V]) decode(record []byte) (value V, at int64, err error) {
	e, err := kind.ParseEntry(record)
	if err == nil {
		value, err = f.read(e)
	}
	if err != nil {
		var none V
		return none, 0, err
	}
	return value, e.Time, nil
}

func (f *valueForm[V]) read(e kind.Entry) (value V, err error) {
	switch of, err := f.typeOf(e.Version); {
	case err != nil:
		return value, err
	case of.hash() != e.Type:
		return value, fmt.Errorf("it is stored as %s, but version %d of its collection stores values as %s; declare an UpgradeValue", storedAs(e.Type), e.Version, storedAs(of.hash()))
	case e.Version < f.version:
		return f.upgrade(e.Version).read(e.Value)
	default:
		return f.coder.decode(e.Value, own(f.coder.message != nil), false)
	}
}

// form implements transcoder.
func (f *valueForm[V]) form(asked encoding) (encoding, error) {
	return form(f.coder.message != nil, asked)
}

// recode implements transcoder.
func (f *valueForm[V]) recode(record []byte, as encoding) (_ []byte, at int64, err error) {
	e, err := kind.ParseEntry(record)
	if err != nil || e.Version == f.version && e.Type == f.typ.hash() && as == own(f.coder.message != nil) {
		return e.Value, e.Time, err
	}
	value, err := f.read(e)
	if err == nil {
		e.Value, err = f.coder.append(nil, value, as)
	}
	return e.Value, e.Time, err
}

// plainType implements transcoder.
func (f *valueForm[V]) plainType(version uint32) reflect.Type {
	if f.typ.empty != nil || version != 0 && version != f.version {
		return nil
	}
	return reflect.TypeFor[V]()
}

// losses implements transcoder.
func (f *valueForm[V]) losses() []string { return f.coder.plan.Losses() }

// toJSON implements transcoder.
func (f *valueForm[V]) toJSON(e kind.Entry) (kind.Entry, bool) {
	of, err := f.typeOf(e.Version)
	if err != nil || of.empty == nil || of.hash() != e.Type {
		return e, false
	}
	text, ok := messageToJSON(e.Value, of.empty)
	if ok {
		e.Type, e.Value = 0, text
	}
	return e, ok
}

// fromJSON implements transcoder.
func (f *valueForm[V]) fromJSON(e kind.Entry) (kind.Entry, error) {
	e.Version = cmp.Or(e.Version, f.version)
	of, err := f.typeOf(e.Version)
	switch {
	case err != nil:
		return e, err
	case e.Type != 0:
	case len(bytes.TrimSpace(e.Value)) == 0 || !plan.ValidJSON(e.Value):
		return e, errors.New("its value is not valid JSON")
	case of.empty != nil:
		m := of.empty()
		if err := decodeMessageJSON(e.Value, m, true); err != nil {
			return e, err
		}
		if e.Value, err = appendMessage(nil, m); err != nil {
			return e, err
		}
		e.Type = of.hash()
	}
	if len(e.Value) > MaxEntryBytes {
		return e, fmt.Errorf("its value is too large: %d bytes, limit %d", len(e.Value), MaxEntryBytes)
	}
	_, err = f.read(e)
	return e, err
}
