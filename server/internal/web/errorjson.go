package web

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"time"
	"unicode/utf8"

	"connectrpc.com/connect"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
)

// The body of an error is Connect's JSON, after a verdict. It is written by hand, because reflection would make a refusal
// cost twice as much as a success, and an overloaded node sends many errors for each call that it runs.

// errorBytes is enough for a usual error with its details.
const errorBytes = 512

// appendVerdict appends the members that tell a client what to do. The member retry is true if the same request,
// with the same idempotency key, may yet succeed.
func (res errorResponse) appendVerdict(b []byte) []byte {
	e := res.failure
	reason := e.Reason.String() // an unknown one is INTERNAL
	b = appendString(append(b, `"reason":`...), reason)
	if refusal := e.Refusal(); refusal != "" {
		b = appendString(append(b, `,"refusal":`...), string(refusal))
	}
	outcome := e.Outcome()
	if res.unknown {
		outcome = failure.Unknown
	}
	b = appendString(append(b, `,"outcome":`...), outcome.String())
	unsettled := e.Reason.Outcome() == failure.Unknown && reason != failure.Internal.String() && e.Reason != failure.Purged
	b = strconv.AppendBool(append(b, `,"retry":`...), (e.Retryable() || unsettled) && !res.final)
	return append(b, ',')
}

func appendCause(b []byte, code connect.Code, message string) []byte {
	b = appendString(append(b, `"code":`...), code.String())
	if message != "" {
		b = appendString(append(b, `,"message":`...), message)
	}
	return b
}

// appendDetails appends a result of detailsOf. Each detail has its JSON in the member debug. Unless the error is
// short, it also has its type and its binary form.
func appendDetails(b []byte, details []proto.Message, short bool) []byte {
	written := 0
	for _, detail := range details {
		var name string
		binary, text := make([]byte, 0, 256), make([]byte, 0, 256)
		switch d := detail.(type) {
		case *errdetails.ErrorInfo:
			name = "google.rpc.ErrorInfo"
			binary, text = appendErrorInfo(binary, text, d)
		case *errdetails.RetryInfo:
			name = "google.rpc.RetryInfo"
			binary, _ = proto.Marshal(d) // has only numbers
			text = append(appendDuration(append(text, `{"retryDelay":"`...), d.GetRetryDelay().AsDuration()), `"}`...)
		}
		if len(text) == 0 {
			continue
		}
		if written == 0 {
			b = append(b, `,"details":[{`...)
		} else {
			b = append(b, `},{`...)
		}
		written++
		if !short {
			b = appendString(append(b, `"type":`...), name)
			b = append(base64.RawStdEncoding.AppendEncode(append(b, `,"value":"`...), binary), `",`...)
		}
		b = append(append(b, `"debug":`...), text...)
	}
	if written > 0 {
		b = append(b, `}]`...)
	}
	return b
}

// appendErrorInfo appends both forms of a message that has metadata. It returns nothing if protobuf cannot hold that text.
func appendErrorInfo(binary, text []byte, info *errdetails.ErrorInfo) (_, _ []byte) {
	field := func(b []byte, number protowire.Number, value string) []byte {
		return protowire.AppendString(protowire.AppendTag(b, number, protowire.BytesType), value)
	}
	text = append(text, '{')
	if info.GetReason() != "" {
		binary = field(field(binary, 1, info.GetReason()), 2, info.GetDomain())
		text = appendString(append(text, `"reason":`...), info.GetReason())
		text = append(appendString(append(text, `,"domain":`...), info.GetDomain()), ',')
	}
	names := make([]string, 0, 8)
	for name := range info.GetMetadata() {
		names = append(names, name)
	}
	slices.Sort(names)
	text = append(text, `"metadata":{`...)
	for i, name := range names {
		value := info.GetMetadata()[name]
		if !utf8.ValidString(name) || !utf8.ValidString(value) {
			return nil, nil
		}
		entry := field(field(make([]byte, 0, 64), 1, name), 2, value)
		binary = protowire.AppendBytes(protowire.AppendTag(binary, 3, protowire.BytesType), entry)
		if i > 0 {
			text = append(text, ',')
		}
		text = appendString(append(appendString(text, name), ':'), value)
	}
	return binary, append(text, "}}"...)
}

// appendDuration appends seconds with 0, 3, 6 or 9 decimals, as protobuf's JSON has them.
func appendDuration(b []byte, d time.Duration) []byte {
	if d < 0 {
		b = append(b, '-')
	}
	d = d.Abs()
	decimals := fmt.Appendf(nil, ".%09d", int64(d%time.Second))
	for _, zeros := range []string{"000", "000", ".000"} {
		decimals = bytes.TrimSuffix(decimals, []byte(zeros))
	}
	b = strconv.AppendInt(b, int64(d/time.Second), 10)
	return append(append(b, decimals...), 's')
}

// appendString appends a string as json.Marshal encodes it.
func appendString(b []byte, s string) []byte {
	for i := range len(s) {
		if c := s[i]; c < ' ' || c > '~' || c == '"' || c == '\\' || c == '<' || c == '>' || c == '&' {
			quoted, _ := json.Marshal(s) // is a string
			return append(b, quoted...)
		}
	}
	return append(append(append(b, '"'), s...), '"')
}
