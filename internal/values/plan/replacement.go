package plan

import (
	"bytes"
	"encoding/json"
	"reflect"
	"unicode/utf8"
)

// A marshaler that calls encoding/json silently loses text that is not UTF-8. This file detects such a loss.

// replacement is what encoding/json writes for invalid UTF-8: an escape in Go 1.26, and the character
// U+FFFD itself in later releases. Both can also occur in the encoding of valid text.
var replacement = func() []byte {
	text, _ := json.Marshal("\xff") // a string can always be written
	return bytes.Trim(text, `"`)
}()

func hasReplacement(encoded []byte) bool {
	return bytes.Contains(encoded, replacement) || bytes.Contains(encoded, []byte(`\ufffd`))
}

// invalidTexts counts the strings and byte slices in a value that are not UTF-8.
func invalidTexts(v reflect.Value, seen visited) (count int) {
	switch kind := v.Kind(); {
	case !seen.enter(v):
	case kind == reflect.String && !utf8.ValidString(v.String()):
		return 1
	case kind == reflect.Slice && v.Type().Elem().Kind() == reflect.Uint8:
		if !utf8.Valid(v.Bytes()) {
			return 1
		}
	case kind == reflect.Pointer, kind == reflect.Interface:
		return invalidTexts(v.Elem(), seen)
	case kind == reflect.Struct:
		for _, field := range v.Fields() {
			count += invalidTexts(field, seen)
		}
	case kind == reflect.Slice, kind == reflect.Array:
		for i := range v.Len() {
			count += invalidTexts(v.Index(i), seen)
		}
	case kind == reflect.Map:
		for entries := v.MapRange(); entries.Next(); {
			count += invalidTexts(entries.Key(), seen) + invalidTexts(entries.Value(), seen)
		}
	}
	return count
}
