package keyfile

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math"
	"regexp"
	"strings"
)

// maxElements limits the length of each list in a line, because a decoded element can take much
// more memory than its text. The longest lists that a node writes are the holders and the queue of
// a lock.
const maxElements = 200_000

// parseList decodes the named JSON member, which is a list of objects. Unknown members in those
// objects are rejected.
func parseList[T any](name string, value []byte) ([]T, error) {
	if isNull(value) {
		return nil, nil
	}
	d := json.NewDecoder(bytes.NewReader(value))
	d.DisallowUnknownFields()
	if first, _ := d.Token(); first != json.Delim('[') {
		return nil, fmt.Errorf("%s: %s is not a list", name, excerpt(value))
	}
	var list []T
	var err error
	for err == nil && d.More() {
		if len(list) == maxElements {
			return nil, fmt.Errorf("%s: too many elements: limit %d", name, maxElements)
		}
		list = append(list, *new(T))
		err = d.Decode(&list[len(list)-1])
	}
	if err == nil {
		_, err = d.Token() // the closing bracket
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %.200s", name, strings.TrimPrefix(err.Error(), "json: "))
	}
	return list, nil
}

// parseUint32 parses the named JSON member, which must fit in 32 bits.
func parseUint32(name string, value []byte) (uint32, error) {
	n, err := parseInt(value)
	if err != nil || n < 0 || n > math.MaxUint32 {
		return 0, fmt.Errorf("%s: %s is not a whole number from 0 to %d", name, excerpt(value), uint32(math.MaxUint32))
	}
	return uint32(n), nil
}

// parseExpiry is like parseTime for a key's expiry time. parseExpiry rejects numbers that are
// evidently not in milliseconds, because a key whose expiry is given in seconds would be dropped
// as expired.
func parseExpiry(value []byte) (int64, error) {
	ms, err := parseTime(value)
	inSeconds := ms >= 1e9 && ms < 1e10 && !bytes.ContainsRune(value, ':') // as Unix seconds, these are the years 2001 to 2286
	if ms < 0 || ms >= year10000 || inSeconds {
		return 0, fmt.Errorf("expires_at: %s is neither a time such as 2026-12-24T18:00:00Z nor Unix milliseconds", excerpt(value))
	}
	return ms, err
}

// grouped matches a quoted number in which the period may be a thousands separator.
var grouped = regexp.MustCompile(`^"\s*[-+]?[1-9]\d{0,2}\.\d{3}\s*"$`)

// escapes matches one JSON escape, and treats a surrogate pair as one escape. The capture group
// matches only if the escape is an unpaired surrogate.
var escapes = regexp.MustCompile(`\\u[dD][89abAB]..\\u[dD][c-fC-F]..|(\\u[dD][89a-fA-F]..)|\\.`)

// checkSurrogates rejects a JSON string with an unpaired surrogate, which a decoder would silently
// replace with U+FFFD.
func checkSurrogates(value []byte) error {
	for rest := value; ; {
		at := escapes.FindSubmatchIndex(rest)
		if at == nil {
			return nil
		}
		if at[2] >= 0 {
			return fmt.Errorf("%s contains an unpaired surrogate, %s", excerpt(value), rest[at[2]:at[3]])
		}
		rest = rest[at[1]:]
	}
}
