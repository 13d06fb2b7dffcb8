package record

import (
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/cause/tag"
	"github.com/quern-io/quern/internal/hidden"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// Field numbers of quern.store.v1.Refusal and of an entry in its details map.
const (
	refusalReason  = protowire.Number(1)
	refusalMessage = protowire.Number(2)
	refusalName    = protowire.Number(3)
	refusalDetails = protowire.Number(4)
	detailKey      = protowire.Number(1)
	detailValue    = protowire.Number(2)
)

// KeptRefusal returns the error e as it will be after being stored and read back: without its
// cause, and with a message that is valid UTF-8.
func KeptRefusal(e *failure.Error) *failure.Error {
	return restoreRefusal(e.Reason, strings.ToValidUTF8(e.Message, "\uFFFD"), e.Refusal(), tag.Details(e))
}

func restoreRefusal(reason failure.Reason, message string, name failure.Refusal, details map[string]string) *failure.Error {
	if reason != failure.Refused {
		return tag.Restore(&failure.Error{Reason: reason, Message: message}, details)
	}
	return hidden.Of[failure.Error]().Restore(name, message, details)
}

// RefusalBytes returns the number of bytes that a refusal counts as toward the limits on kept
// results.
func RefusalBytes(e *failure.Error) int {
	n := len(e.Message) + len(e.Refusal())
	for key, value := range tag.Details(e) {
		n += len(key) + len(value)
	}
	return n
}

// SizeRefusal returns the number of bytes that [AppendRefusal] appends.
func SizeRefusal(e *failure.Error) int {
	n := sizeString(e.Reason.String()) + sizeString(e.Message)
	if name := e.Refusal(); name != "" {
		n += sizeString(string(name))
	}
	for key, value := range tag.Details(e) {
		n += tagBytes + protowire.SizeBytes(sizeString(key)+sizeString(value))
	}
	return n
}

// AppendRefusal appends a quern.store.v1.Refusal.
func AppendRefusal(b []byte, e *failure.Error) []byte {
	b = appendString(appendString(b, refusalReason, e.Reason.String()), refusalMessage, e.Message)
	if name := e.Refusal(); name != "" {
		b = appendString(b, refusalName, string(name))
	}
	details := tag.Details(e)
	for _, key := range slices.Sorted(maps.Keys(details)) {
		b = protowire.AppendTag(b, refusalDetails, protowire.BytesType)
		b = protowire.AppendVarint(b, uint64(sizeString(key)+sizeString(details[key])))
		b = appendString(appendString(b, detailKey, key), detailValue, details[key])
	}
	return b
}

// RefusalOf converts a stored refusal to an error.
func RefusalOf(r *storev1.Refusal) *failure.Error {
	reason, _ := failure.ParseReason(r.GetReason())
	return restoreRefusal(reason, r.GetMessage(), failure.Refusal(r.GetName()), r.GetDetails())
}

// FailureText returns the text under which the error of a handler is stored. The reason and the colon at its
// start are a stored format.
func FailureText(err error) string {
	if e, ok := err.(*failure.Error); ok {
		return strings.TrimSuffix(e.Reason.String()+": "+e.Message, ": ")
	}
	return err.Error()
}

// reasonBytes limits the length of the failure text that is kept for a grain.
const reasonBytes = 300

// ShortReason cuts the text of a failure, and makes it valid UTF-8.
func ShortReason(text string) string {
	if len(text) > reasonBytes {
		text = text[:reasonBytes] + "…"
	}
	return strings.ToValidUTF8(text, "")
}
