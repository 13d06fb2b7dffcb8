// Package jsonvalue reads JSON by its meaning, not by its spelling. Other tools reorder the members of
// objects, and write the integer 1000 as 1000.0 or 1e3.
package jsonvalue

import (
	"bytes"
	"encoding/json"
	"regexp"
	"strconv"
	"strings"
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

// mapNumbers returns a copy of a valid JSON text in which each number is replaced.
func mapNumbers(text []byte, replace func(string) string) []byte {
	out, quoted := make([]byte, 0, len(text)), false
	for len(text) > 0 {
		n := 1
		switch c := text[0]; {
		case c == '\\':
			n = 2
		case c == '"':
			quoted = !quoted
		case !quoted && (c == '-' || ('0' <= c && c <= '9')):
			rest := bytes.TrimLeft(text, "0123456789+-.eE")
			out = append(out, replace(string(text[:len(text)-len(rest)]))...)
			text = rest
			continue
		}
		out = append(out, text[:n]...)
		text = text[n:]
	}
	return out
}

// Canonical returns a text that is the same for all spellings of a JSON value. It returns invalid JSON
// unchanged.
func Canonical(text []byte) []byte {
	if !json.Valid(text) {
		return text
	}
	decoder := json.NewDecoder(bytes.NewReader(mapNumbers(text, canonicalNumber)))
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
