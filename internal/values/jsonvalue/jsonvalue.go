// Package jsonvalue reads JSON by its meaning, not by its spelling. Other tools reorder the members of
// objects, and write the integer 1000 as 1000.0 or 1e3.
package jsonvalue

import (
	"bytes"
	"encoding/json"
	"regexp"
	"strconv"
	"strings"
	"time"
)

var numberParts = regexp.MustCompile(`^(?:\+|(-))?(\d*)\.?(\d*)(?:[eE]([-+]?\d{1,9}))?$`)

// decimal is the exact value of a number: digits × 10^exponent. The digits neither begin nor end with 0.
// The zero decimal is the number 0.
type decimal struct {
	sign, digits string
	exponent     int
}

func parseDecimal(number string) (d decimal, ok bool) {
	parts := numberParts.FindStringSubmatch(number)
	if parts == nil || parts[2]+parts[3] == "" {
		return d, false
	}
	all := strings.TrimLeft(parts[2]+parts[3], "0")
	if all == "" {
		return d, true
	}
	d.sign = parts[1]
	d.digits = strings.TrimRight(all, "0")
	d.exponent, _ = strconv.Atoi(parts[4]) // 0 if there is none
	d.exponent += len(all) - len(d.digits) - len(parts[3])
	return d, true
}

// Integer returns a whole number, such as 3.0 or 1e3, as plain digits. It returns any other text
// unchanged. That includes a number from 2^53 on, because a tool that writes such forms may have
// rounded it.
func Integer(number string) string {
	if !strings.ContainsAny(number, ".eE") {
		return number
	}
	d, ok := parseDecimal(number)
	switch {
	case !ok || d.exponent < 0 || d.exponent > 15:
		return number
	case d.digits == "":
		return "0"
	}
	if f, _ := strconv.ParseFloat(number, 64); max(f, -f) >= 1<<53 {
		return number
	}
	return d.sign + d.digits + strings.Repeat("0", d.exponent)
}

// mapScalars returns a copy of a valid JSON text in which each number, and each string with its quotes, is replaced.
func mapScalars(text []byte, number, quoted func(string) string) []byte {
	out := make([]byte, 0, len(text))
	for rest := string(text); rest != ""; {
		n := 1
		switch c := rest[0]; {
		case c == '"':
			for ; rest[n] != '"'; n++ {
				if rest[n] == '\\' {
					n++
				}
			}
			n++
			out = append(out, quoted(rest[:n])...)
		case c == '-' || ('0' <= c && c <= '9'):
			n = len(rest) - len(strings.TrimLeft(rest, "0123456789+-.eE"))
			out = append(out, number(rest[:n])...)
		default:
			out = append(out, c)
		}
		rest = rest[n:]
	}
	return out
}

// Normal returns a valid JSON text with one spelling for each number, and with each time of RFC 3339 in UTC. It reports whether
// the text has either. Stored hashes depend on the result.
func Normal(text []byte) (_ []byte, found bool) {
	number := func(number string) string {
		found = true
		return shortestNumber(number)
	}
	return mapScalars(text, number, func(quoted string) string {
		var t time.Time
		if len(quoted) < len(`"2006-01-02T15:04:05Z"`) || quoted[11] != 'T' || t.UnmarshalJSON([]byte(quoted)) != nil {
			return quoted
		}
		found = true
		return t.UTC().Format(`"` + time.RFC3339Nano + `"`)
	}), found
}

// shortestNumber writes a number without trailing zeros in its fraction, and without an exponent unless it needs many zeros.
func shortestNumber(number string) string {
	if !strings.ContainsAny(number, "eE") && (!strings.Contains(number, ".") || !strings.HasSuffix(number, "0")) {
		return number
	}
	const maxZeros = 30
	switch d, ok := parseDecimal(number); {
	case !ok || d.digits == "" || d.exponent > maxZeros || -d.exponent > len(d.digits)+maxZeros:
		return canonicalNumber(number)
	case d.exponent >= 0:
		return d.sign + d.digits + strings.Repeat("0", d.exponent)
	default:
		digits := strings.Repeat("0", max(0, 1-d.exponent-len(d.digits))) + d.digits
		point := len(digits) + d.exponent
		return d.sign + digits[:point] + "." + digits[point:]
	}
}

// Canonical returns a text that is the same for all spellings of a JSON value. It returns invalid JSON
// unchanged.
func Canonical(text []byte) []byte {
	if !json.Valid(text) {
		return text
	}
	decoder := json.NewDecoder(bytes.NewReader(mapScalars(text, canonicalNumber, func(quoted string) string { return quoted })))
	decoder.UseNumber()
	var value any
	if decoder.Decode(&value) != nil {
		return text
	}
	sorted, err := json.Marshal(value)
	if err != nil {
		return text
	}
	return sorted
}

func canonicalNumber(number string) string {
	switch d, ok := parseDecimal(number); {
	case !ok:
		return number
	case d.digits == "":
		return "0"
	default:
		return d.sign + d.digits + "e" + strconv.Itoa(d.exponent)
	}
}
