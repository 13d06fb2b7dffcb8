package query

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/quern-io/quern/internal/kind"
)

// Bound returns the encoding of a whole value of an index, which is written as for valueJSON.
func Bound(index kind.Index, text string) ([]byte, error) {
	value, err := valueJSON(strings.Split(string(index.Type), ","), text)
	if err != nil {
		return nil, err
	}
	if index.Name == "" {
		return index.Type.FromJSON([]byte(value))
	}
	return index.Type.ValueFromJSON([]byte(value))
}

// valueJSON returns the JSON of a value, which may also be written as a person would type it: strings and
// times need no quotes, a time may be a date, and an array needs no brackets.
func valueJSON(fields []string, text string) (_ string, err error) {
	if len(fields) == 1 {
		return fieldJSON(fields[0], text)
	}
	if strings.HasPrefix(text, "[") && json.Valid([]byte(text)) {
		return text, nil
	}
	if strings.HasPrefix(text, "[") && strings.HasSuffix(text, "]") {
		return "", fmt.Errorf("%.100s is not a JSON array; put its strings in double quotes, or remove the brackets", text)
	}
	values := strings.SplitN(text, ",", len(fields))
	if json.Valid([]byte(text)) { // one field, which may be a string with commas
		values = []string{text}
	}
	for i := range values {
		if values[i], err = fieldJSON(fields[i], values[i]); err != nil {
			return "", err
		}
	}
	return "[" + strings.Join(values, ",") + "]", nil
}

// strayPattern matches a text whose quotes or outer spaces are probably not meant as a part of the value.
var strayPattern = regexp.MustCompile(`(?s)^\\?"|^['\x60‘“„].*['\x60’”“];?$|^\s|\s$`)

func fieldJSON(field, text string) (string, error) {
	if (field != kind.KeyString && field != kind.KeyTime) || (strings.HasPrefix(text, `"`) && json.Valid([]byte(text))) {
		return text, nil
	}
	if strayPattern.MatchString(text) {
		return "", fmt.Errorf("the value has quotes or spaces around it; remove them, or write the JSON string %.100q if they belong to it", text)
	}
	if day, err := time.Parse(time.DateOnly, text); field == kind.KeyTime && err == nil {
		text = day.Format(time.RFC3339)
	}
	quoted, _ := json.Marshal(text) // encoding a string cannot fail
	return string(quoted), nil
}

// encode returns the encoding of a constant that has the first n of the given fields. Its last string is terminated
// unless the constant is a grain's key.
func encode(types []string, text string, terminated bool) (constant []byte, n int, err error) {
	value, err := valueJSON(types, text)
	if err != nil {
		return nil, 0, err
	}
	fields := []json.RawMessage{[]byte(value)}
	if len(types) > 1 {
		array := fields[0]
		fields = nil
		if json.Unmarshal(array, &fields) != nil || len(fields) == 0 || len(fields) > len(types) {
			return nil, 0, fmt.Errorf("%.100s is not an array of 1 to %d fields (%s)", array, len(types), strings.Join(types, ","))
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
