package callinfo

import (
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/quern-io/quern/failure"
)

// The fields of quern.v1.CallInfo, and of an entry of its map.
const (
	fieldUser         = 1
	fieldKind         = 2
	fieldKey          = 3
	fieldMeta         = 4
	fieldTraceParent  = 5
	fieldTraceState   = 6
	fieldPersonal     = 7
	fieldUnprivileged = 8
	fieldResent       = 9
	fieldPermit       = 10
	fieldRoute        = 11
	fieldCallID       = 12
	fieldAfresh       = 13

	fieldName  = 1
	fieldValue = 2
)

// Append appends i, encoded as a quern.v1.CallInfo. It appends nothing if i is nil.
func (i *Info) Append(b []byte) []byte {
	if i == nil {
		return b
	}
	b = appendFlag(i.AppendStored(b), fieldPersonal, i.Personal)
	b = appendFlag(b, fieldUnprivileged, i.Unprivileged)
	b = appendFlag(b, fieldResent, i.Resent)
	b = appendFlag(b, fieldAfresh, i.Afresh)
	b = appendNumber(b, fieldCallID, i.CallID)
	return appendNumber(appendText(b, fieldPermit, i.Permit), fieldRoute, i.Route)
}

// AppendResent sets the flag Resent in an encoded Info, which may be empty.
func AppendResent(encoded []byte) []byte { return appendFlag(encoded, fieldResent, true) }

// AppendStored is like Append for the Info of a message. It omits the fields that concern only calls.
func (i *Info) AppendStored(b []byte) []byte {
	if i == nil {
		return b
	}
	b = appendText(appendText(appendText(b, fieldUser, i.User), fieldKind, i.Kind), fieldKey, i.Key)
	for name, value := range i.Meta.All() {
		b = protowire.AppendTag(b, fieldMeta, protowire.BytesType)
		b = protowire.AppendVarint(b, uint64(textSize(name)+textSize(value)))
		b = appendText(appendText(b, fieldName, name), fieldValue, value)
	}
	return appendText(appendText(b, fieldTraceParent, i.TraceParent), fieldTraceState, i.TraceState)
}

func appendText(b []byte, field protowire.Number, text string) []byte {
	if text == "" {
		return b
	}
	return protowire.AppendString(protowire.AppendTag(b, field, protowire.BytesType), text)
}

func appendFlag(b []byte, field protowire.Number, set bool) []byte {
	if !set {
		return b
	}
	return append(protowire.AppendTag(b, field, protowire.VarintType), 1)
}

func appendNumber(b []byte, field protowire.Number, n uint64) []byte {
	if n == 0 {
		return b
	}
	return protowire.AppendVarint(protowire.AppendTag(b, field, protowire.VarintType), n)
}

// textSize returns the number of bytes that appendText appends.
func textSize(text string) int {
	if text == "" {
		return 0
	}
	return 1 + protowire.SizeBytes(len(text))
}

// Decode decodes a quern.v1.CallInfo, and checks its limits. The result does not share memory with
// b, and is nil if the message is empty or invalid.
func Decode(b []byte) (*Info, *failure.Error) { return decode(b, false) }

// DecodeExtended is like Decode for a message's CallInfo or one that another node has sent. Handlers
// may have added entries to those; see [Info.Extend].
func DecodeExtended(b []byte) (*Info, *failure.Error) { return decode(b, true) }

func decode(b []byte, extended bool) (*Info, *failure.Error) {
	if len(b) == 0 {
		return nil, nil
	}
	var (
		i             = &Info{extended: extended}
		parent, state []byte
		entries       int
	)
	_, maxEntries := i.limits()
	i.eachField(b, func(field protowire.Number, text []byte) {
		switch field {
		case fieldUser:
			i.SetUser(string(text))
		case fieldKind:
			i.Kind = string(text)
		case fieldKey:
			i.Key = string(text)
		case fieldMeta:
			entries++
			if entries > maxEntries { // repeated names count too, which bounds the work
				i.Fail(errManyEntries(maxEntries))
			} else {
				i.decodeEntry(text)
			}
		case fieldTraceParent:
			parent = text
		case fieldTraceState:
			state = text
		case fieldPermit:
			i.Permit = string(text)
		default: // a field of a later release
		}
	}, func(field protowire.Number, n uint64) {
		switch field {
		case fieldPersonal:
			i.Personal = n != 0
		case fieldUnprivileged:
			i.Unprivileged = n != 0
		case fieldResent:
			i.Resent = n != 0
		case fieldAfresh:
			i.Afresh = n != 0
		case fieldRoute:
			i.Route = n
		case fieldCallID:
			i.CallID = n
		default: // a field of a later release
		}
	})
	if i.invalid != nil {
		return nil, i.invalid
	}
	i.extended = false
	i.SetTrace(string(parent), string(state))
	return i.OrNil(), nil
}

func (i *Info) decodeEntry(b []byte) {
	var name, value []byte
	i.eachField(b, func(field protowire.Number, text []byte) {
		switch field {
		case fieldName:
			name = text
		case fieldValue:
			value = text
		default: // a field of a later release
		}
	}, func(protowire.Number, uint64) {})
	i.SetMeta(string(name), string(value))
}

// eachField visits the length-delimited fields and the varints of a message, until i has an error.
func (i *Info) eachField(b []byte, onText func(protowire.Number, []byte), onNumber func(protowire.Number, uint64)) {
	for len(b) > 0 && i.invalid == nil {
		field, form, n := protowire.ConsumeField(b)
		if n < 0 {
			i.Fail(failure.New(failure.InvalidField, "cannot decode the caller and metadata of the call: %v", protowire.ParseError(n)))
			return
		}
		switch _, _, tag := protowire.ConsumeTag(b); form {
		case protowire.BytesType:
			text, _ := protowire.ConsumeBytes(b[tag:])
			onText(field, text)
		case protowire.VarintType:
			number, _ := protowire.ConsumeVarint(b[tag:])
			onNumber(field, number)
		default:
		}
		b = b[n:]
	}
}
