package keyfile

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Version is the version of the file format that this package writes.
const Version = 2

// Header holds the data from the first and last lines of a file.
type Header struct {
	// Epoch is the highest epoch of the shards that the keys come from, and Time is when that
	// epoch was observed.
	Epoch uint64
	Time  time.Time
	// Store is the ID of the store that the keys come from, in hexadecimal. The field is empty if
	// the file names no store, or several stores.
	Store string
}

// AppendHeader appends the first line.
func AppendHeader(b []byte, h Header) []byte {
	b = append(b, `{"quern_export":`...)
	b = strconv.AppendInt(b, Version, 10)
	b = appendUint(append(b, `,"epoch":`...), h.Epoch)
	b = appendTime(append(b, `,"time":`...), h.Time.UnixMilli())
	if h.Store != "" {
		b = append(appendString(append(b, `,"state":{"store":`...), h.Store), '}')
	}
	return append(b, "}\n"...)
}

// AppendEnd appends the last line, with the number of keys.
func AppendEnd(b []byte, h Header, keys int) []byte {
	b = appendUint(append(b, `{"quern_export":"end","epoch":`...), h.Epoch)
	b = strconv.AppendInt(append(b, `,"keys":`...), int64(keys), 10)
	return append(b, "}\n"...)
}

// AppendKey appends the line for a key of the given kind, or for one part of it. The caller numbers
// the parts in r.Part.
func AppendKey(b []byte, of string, r *quernv1.KeyRecord) (_ []byte, err error) {
	b = appendString(append(b, `{"kind":`...), of)
	b = appendString(append(b, `,"key":`...), r.GetKey())
	if r.GetPart() > 0 {
		b = strconv.AppendUint(append(b, `,"part":`...), uint64(r.GetPart()), 10)
	}
	if r.GetMore() {
		b = append(b, `,"more":true`...)
	} else if r.GetChanged() && (r.Collections != nil || r.GetPart() > 0) {
		b = append(b, `,"changed":true`...)
	}
	if len(r.GetState()) > 0 {
		switch of {
		case handles.KindCounter:
			b, err = appendCounter(b, r.GetState())
		case handles.KindMap:
			b, err = appendEntry(b, r.GetState())
		case handles.KindLock:
			b, err = appendLock(b, r.GetState())
		default:
			b, err = appendGrain(b, r.GetState())
		}
	}
	if err == nil && (r.Answers != nil || r.Guards != nil || r.Messages != nil) {
		b, err = appendMore(b, r)
	}
	if err != nil {
		return b, fmt.Errorf("the record of %s %q: %w", of, r.GetKey(), err)
	}
	if r.Collections != nil {
		b = appendCollections(b, r.GetCollections())
	}
	return append(b, "}\n"...), nil
}

var errRecord = fmt.Errorf("invalid encoding")

func appendCounter(b, state []byte) ([]byte, error) {
	value, expires := int64(0), int64(0)
	ok := kind.EachField(state, func(field protowire.Number, v uint64, _ []byte) bool {
		switch int(field) {
		case 1:
			value = protowire.DecodeZigZag(v)
		case 2:
			expires = int64(v) //nolint:gosec // as protobuf decodes int64
		}
		return true
	})
	if !ok {
		return b, errRecord
	}
	b = append(b, `,"value":`...)
	if value > 1<<53 || value < -1<<53 {
		b = append(strconv.AppendInt(append(b, '"'), value, 10), '"')
	} else {
		b = strconv.AppendInt(b, value, 10)
	}
	return appendExpiry(b, expires), nil
}

func appendExpiry(b []byte, at int64) []byte {
	if at == 0 {
		return b
	}
	return appendTime(append(b, `,"expires_at":`...), at)
}

func appendEntry(b, state []byte) ([]byte, error) {
	var value []byte
	version, expires := uint64(0), int64(0)
	ok := kind.EachField(state, func(field protowire.Number, v uint64, text []byte) bool {
		switch int(field) {
		case 1:
			value = text
		case 2:
			version = v
		case 3:
			expires = int64(v) //nolint:gosec // as protobuf decodes int64
		}
		return true
	})
	if !ok {
		return b, errRecord
	}
	if utf8.Valid(value) {
		b = appendString(append(b, `,"text":`...), value)
	} else {
		b = base64.StdEncoding.AppendEncode(append(b, `,"base64":"`...), value)
		b = append(b, '"')
	}
	b = appendUint(append(b, `,"version":`...), version)
	return appendExpiry(b, expires), nil
}

// lockLine holds the members of a lock's line.
type lockLine struct {
	Permits number     `json:"permits,omitempty"`
	Holders []lockHold `json:"holders,omitempty"`
	Queue   []lockHold `json:"queue,omitempty"`
}

// lockHold is a holder of a lock, or a waiter.
type lockHold struct {
	Owner string `json:"owner"`
	Token long   `json:"token,omitempty"`
	TTL   number `json:"ttl_ms"`
	// Shared and Unconfirmed are as in quern.store.v1.LockHolderState.
	Shared      bool `json:"shared,omitempty"`
	Unconfirmed bool `json:"unconfirmed,omitempty"`
}

func appendLock(b, state []byte) ([]byte, error) {
	var l storev1.LockState
	if err := proto.Unmarshal(state, &l); err != nil {
		return b, errRecord
	}
	line := lockLine{Permits: number(l.GetPermits())}
	for _, h := range l.GetHolders() {
		line.Holders = append(line.Holders, lockHold{h.GetOwner(), long(h.GetToken()), number(h.GetTtlMs()), h.GetShared(), h.GetUnconfirmed()})
	}
	for _, w := range l.GetQueue() {
		line.Queue = append(line.Queue, lockHold{Owner: w.GetOwner(), TTL: number(w.GetTtlMs()), Shared: w.GetShared()})
	}
	return appendMembers(b, line)
}

func appendGrain(b, state []byte) ([]byte, error) {
	if _, marked := kind.CutMark(state); marked {
		return b, errors.New("the grain has collections, but the node has sent only its state")
	}
	var g storev1.GrainState
	if err := proto.Unmarshal(state, &g); err != nil {
		return b, errRecord
	}
	text := g.GetState()
	if g.GetType() == 0 && json.Valid(text) && utf8.Valid(text) {
		b = appendCompact(append(b, `,"state":`...), text)
	} else {
		b = base64.StdEncoding.AppendEncode(append(b, `,"state_base64":"`...), text)
		b = appendUint(append(b, `","state_type":`...), uint64(g.GetType()))
	}
	b = strconv.AppendUint(append(b, `,"state_version":`...), uint64(g.GetVersion()), 10)
	return appendExpiry(b, g.GetExpiresAtMs()), nil
}

// appendMembers appends the fields of v as members of the line's object.
func appendMembers(b []byte, v any) ([]byte, error) {
	var object bytes.Buffer
	e := json.NewEncoder(&object)
	e.SetEscapeHTML(false) // preserve the bytes of a message's request
	if err := e.Encode(v); err != nil {
		return b, err
	}
	if members := bytes.TrimSpace(object.Bytes()); len(members) > 2 {
		b = append(append(b, ','), members[1:len(members)-1]...)
	}
	return b, nil
}

// appendUint appends a number in quotes, because the number can exceed 2^53 and many JSON tools
// would round it.
func appendUint(b []byte, n uint64) []byte {
	return append(strconv.AppendUint(append(b, '"'), n, 10), '"')
}

// year10000 is the first time that RFC 3339 cannot express, in Unix milliseconds.
const year10000 = 253_402_300_800_000

// appendTime appends a time in RFC 3339 format. If the time is outside the range that the reader
// accepts in that format, appendTime appends Unix milliseconds instead.
func appendTime(b []byte, ms int64) []byte {
	if ms <= 0 || ms >= year10000 {
		return append(strconv.AppendInt(append(b, '"'), ms, 10), '"')
	}
	return append(time.UnixMilli(ms).UTC().AppendFormat(append(b, '"'), "2006-01-02T15:04:05.999Z07:00"), '"')
}

// appendString appends UTF-8 text as a JSON string. appendString escapes control characters,
// byte-order marks, and any character that another program could treat as a line break.
func appendString[T string | []byte](b []byte, text T) []byte {
	b = append(b, '"')
	begin := 0
	for i := 0; i < len(text); {
		if c := text[i]; c >= ' ' && c < 0x7f && c != '"' && c != '\\' {
			i++
			continue
		}
		r, size := utf8.DecodeRuneInString(string(text[i:min(i+utf8.UTFMax, len(text))]))
		if r > 0x9f && r != '\u2028' && r != '\u2029' && r != '\ufeff' {
			i += size
			continue
		}
		b = append(b, text[begin:i]...)
		switch r {
		case '"', '\\':
			b = append(b, '\\', byte(r))
		case '\n':
			b = append(b, `\n`...)
		case '\r':
			b = append(b, `\r`...)
		case '\t':
			b = append(b, `\t`...)
		default:
			b = fmt.Appendf(b, `\u%04x`, r)
		}
		i += size
		begin = i
	}
	return append(append(b, text[begin:]...), '"')
}
