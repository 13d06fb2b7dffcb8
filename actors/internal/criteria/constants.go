package criteria

import (
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/quern-io/quern/internal/kind"
)

// BoundJSON returns the JSON of a value, which may also be written as a person would type it: strings and
// times need no quotes, a time may be a date, and an array needs no brackets.
func BoundJSON(t kind.KeyType, text string) []byte {
	fields := strings.Split(string(t), ",")
	if len(fields) == 1 {
		return []byte(fieldJSON(fields[0], text))
	}
	if strings.HasPrefix(text, "[") && json.Valid([]byte(text)) {
		return []byte(text)
	}
	values := strings.SplitN(text, ",", len(fields))
	if json.Valid([]byte(text)) { // one field, which may be a string with commas
		values = []string{text}
	}
	for i := range values {
		values[i] = fieldJSON(fields[i], values[i])
	}
	return []byte("[" + strings.Join(values, ",") + "]")
}

func fieldJSON(field, text string) string {
	if (field != kind.KeyString && field != kind.KeyTime) || (strings.HasPrefix(text, `"`) && json.Valid([]byte(text))) {
		return text
	}
	if day, err := time.Parse(time.DateOnly, text); field == kind.KeyTime && err == nil {
		text = day.Format(time.RFC3339)
	}
	quoted, _ := json.Marshal(text) // encoding a string cannot fail
	return string(quoted)
}

// encode returns the encoding of a constant that has the first n of the given fields. Its last string is terminated
// unless the constant is a grain's key.
func encode(types []string, text string, terminated bool) (constant []byte, n int, err error) {
	all := kind.KeyType(strings.Join(types, ","))
	fields := []json.RawMessage{BoundJSON(all, text)}
	if len(types) > 1 {
		array := fields[0]
		fields = nil
		if json.Unmarshal(array, &fields) != nil || len(fields) == 0 || len(fields) > len(types) {
			return nil, 0, fmt.Errorf("%.100s is not an array of 1 to %d fields (%s)", array, len(types), all)
		}
	}
	parse := kind.KeyType.ValueFromJSON
	if !terminated {
		parse = kind.KeyType.FromJSON
	}
	for i, field := range fields {
		encoded, err := parse(kind.KeyType(types[i]), field)
		if err != nil {
			return nil, 0, err
		}
		constant = append(constant, encoded...)
	}
	return constant, len(fields), nil
}
