package plan

import (
	"bytes"
	"time"
	"unsafe"

	"github.com/quern-io/quern/internal/values/jsonvalue"
	"github.com/quern-io/quern/internal/values/packed"
)

// AppendNormal is like [Plan.AppendCanonical], but gives values with the same meaning the same encoding. It writes times in UTC,
// gives each number in the output of a marshaler one spelling, and repacks each Any; see package packed. Stored hashes depend on this format.
func (p *Plan) AppendNormal(b []byte, value unsafe.Pointer) ([]byte, error) {
	e := encoder{plan: p, form: normalForm}
	b, err := e.value(b, p.root, value)
	e.release()
	return b, err
}

// noteSpelling records a part of the value that can be written in several ways.
func (e *encoder) noteSpelling(isNormal bool) {
	e.varies = true
	e.abnormal = e.abnormal || !isNormal
}

// rezone returns a time in the encoder's form.
func (e *encoder) rezone(t time.Time) time.Time {
	_, offset := t.Zone()
	e.noteSpelling(offset == 0)
	if e.form == normalForm {
		return t.UTC()
	}
	return t
}

// repack returns an encoded message in the encoder's form.
func (e *encoder) repack(message []byte) []byte {
	normal, hasAny := packed.Normalize(message)
	if hasAny {
		e.noteSpelling(false)
	}
	if e.form == normalForm {
		return normal
	}
	return message
}

// respell returns the JSON of a marshaler in the encoder's form.
func (e *encoder) respell(text []byte) []byte {
	normal, varies := jsonvalue.Normal(text)
	if varies {
		e.noteSpelling(bytes.Equal(normal, text))
	}
	if e.form == normalForm {
		return normal
	}
	return text
}
