package scan

import (
	"encoding/json"
	"strings"
	"time"

	"github.com/quern-io/quern/internal/kind"
)

// boundJSON returns the JSON of a bound, which may also be written as a person would type it: strings and
// times need no quotes, a time may be a date, and an array needs no brackets.
func boundJSON(t kind.KeyType, text string) []byte {
	fields := strings.Split(string(t), ",")
	if len(fields) == 1 {
		return []byte(fieldJSON(fields[0], text))
	}
	if strings.HasPrefix(text, "[") && json.Valid([]byte(text)) {
		return []byte(text)
	}
	values := strings.SplitN(text, ",", len(fields))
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
