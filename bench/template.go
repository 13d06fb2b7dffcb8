package bench

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"math/bits"
	"math/rand/v2"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"
)

// Placeholders describes the placeholders of Call.Request, one on each line.
const Placeholders = `{{int MIN MAX}}    a random integer from MIN to MAX
{{float MIN MAX}}  a random number from MIN to MAX
{{seq}}            a positive integer that no other request of the run has
{{pick A B ...}}   one of the given words, chosen at random
{{text N}}         N random letters and digits
{{uuid}}           a random UUID
{{now}}            the current time in the format of RFC 3339
{{key}}            the key of the grain that is called
{{anykey}}         one of the run's keys, chosen at random
`

const (
	maxRequest = 1 << 20 // limits a request after its placeholders have been replaced
	maxFloat   = 1e300   // the difference of two such numbers is still finite
)

// A requestTemplate is a JSON request with placeholders. It is immutable and shared by all workers.
type requestTemplate struct {
	segments []segment
	size     int // the approximate size of a request, in bytes
}

// A segment is a placeholder, or the text between two placeholders.
type segment struct {
	write func(to []byte, d *draw) []byte // nil if the segment is always samples[0]
	// samples are the values with which the template is validated. They include every form that the
	// segment can take, such as the lowest and the highest number.
	samples []string
	isText  bool // the segment is valid only inside a JSON string
}

// draw holds the inputs of the placeholders. Each worker has its own.
type draw struct {
	random *rand.PCG
	picker *picker
	key    int // the number of the grain's key
	// The field seq is the request's number. It grows by the number of workers, so that no two
	// workers use the same number.
	seq, step int64
}

// render appends a request to a buffer. It allocates only if the buffer is too small.
func (t *requestTemplate) render(to []byte, d *draw) []byte {
	for i := range t.segments {
		if p := &t.segments[i]; p.write != nil {
			to = p.write(to, d)
		} else {
			to = append(to, p.samples[0]...)
		}
	}
	d.seq += d.step
	return to
}

// parseTemplate parses a request, and checks that it is JSON for all values of its placeholders. The
// argument prefix is the prefix of the run's keys.
func parseTemplate(text, prefix string) (*requestTemplate, error) {
	if !utf8.ValidString(text) {
		return nil, errors.New("the text is not UTF-8")
	}
	t, quoted := new(requestTemplate), false
	for text != "" {
		literal, rest, found := strings.Cut(text, "{{")
		t.segments, quoted = append(t.segments, segment{samples: []string{literal}}), endsInString(literal, quoted)
		if !found {
			break
		}
		inside, rest, closed := strings.Cut(rest, "}}")
		if !closed {
			return nil, fmt.Errorf("the placeholder %.40q does not end with }}", "{{"+inside)
		}
		p, err := parsePlaceholder(strings.Fields(inside), prefix)
		if err == nil && p.isText && !quoted {
			err = errors.New("it produces text, so it must be inside double quotes")
		}
		if err != nil {
			return nil, fmt.Errorf("placeholder %.60q: %w", "{{"+inside+"}}", err)
		}
		t.segments, text = append(t.segments, p), rest
	}
	return t, t.validate()
}

// endsInString reports whether a piece of JSON ends inside a string. The argument quoted says whether
// the piece starts inside one.
func endsInString(piece string, quoted bool) bool {
	for i := 0; i < len(piece); i++ {
		switch piece[i] {
		case '\\':
			i++
		case '"':
			quoted = !quoted
		}
	}
	return quoted
}

// validate builds requests until each sample has been used, and records the size of the largest one.
func (t *requestTemplate) validate() error {
	for n, more := 0, len(t.segments) > 0; more; n++ {
		var request []byte
		more = false
		for _, p := range t.segments {
			request = append(request, p.samples[n%len(p.samples)]...)
			more = more || n+1 < len(p.samples)
		}
		t.size = max(t.size, len(request))
		if t.size > maxRequest {
			return fmt.Errorf("too large: %d bytes, limit %d", t.size, maxRequest)
		}
		if err := json.Unmarshal(request, new(json.RawMessage)); err != nil {
			return fmt.Errorf("%#.200q is not JSON: %w", request, err)
		}
	}
	return nil
}

// parsePlaceholder parses the words between {{ and }}.
func parsePlaceholder(words []string, prefix string) (segment, error) {
	if len(words) == 0 {
		words = []string{""}
	}
	name, args := words[0], words[1:]
	var p segment
	switch name {
	case "int":
		return intSegment(args)
	case "float":
		return floatSegment(args)
	case "pick":
		return pickSegment(args)
	case "text":
		return textSegment(args)
	case "seq":
		p = segment{samples: []string{"1"}, write: func(to []byte, d *draw) []byte { return strconv.AppendInt(to, d.seq, 10) }}
	case "uuid":
		p = segment{samples: []string{"00000000-0000-4000-8000-000000000000"}, write: appendUUID, isText: true}
	case "now":
		p = segment{samples: []string{"2000-01-01T00:00:00.123456789Z"}, isText: true, write: func(to []byte, _ *draw) []byte {
			return time.Now().UTC().AppendFormat(to, time.RFC3339Nano)
		}}
	case "key":
		p = keySegment(prefix, func(d *draw) int { return d.key })
	case "anykey":
		p = keySegment(prefix, func(d *draw) int { return d.picker.pick(d.random) })
	default:
		return p, errors.New("the name must be int, float, seq, pick, text, uuid, now, key or anykey")
	}
	if len(args) > 0 {
		return p, errors.New("it takes no arguments")
	}
	return p, nil
}

func intSegment(args []string) (segment, error) {
	wrong := errors.New("it needs two 64-bit integers, the lower one first, as in {{int 1 100}}")
	if len(args) != 2 {
		return segment{}, wrong
	}
	low, err1 := strconv.ParseInt(args[0], 10, 64)
	high, err2 := strconv.ParseInt(args[1], 10, 64)
	if err1 != nil || err2 != nil || low > high {
		return segment{}, wrong
	}
	count := uint64(high-low) + 1 // wraps around to 0 for the whole range of int64
	return segment{samples: []string{strconv.FormatInt(low, 10), strconv.FormatInt(high, 10)}, write: func(to []byte, d *draw) []byte {
		offset := d.random.Uint64()
		if count != 0 {
			offset, _ = bits.Mul64(offset, count)
		}
		return strconv.AppendInt(to, low+int64(offset), 10)
	}}, nil
}

func floatSegment(args []string) (segment, error) {
	wrong := fmt.Errorf("it needs two numbers between %g and %g, the lower one first, as in {{float 0 1}}", -maxFloat, maxFloat)
	if len(args) != 2 {
		return segment{}, wrong
	}
	low, err1 := strconv.ParseFloat(args[0], 64)
	high, err2 := strconv.ParseFloat(args[1], 64)
	if ordered := -maxFloat <= low && low <= high && high <= maxFloat; err1 != nil || err2 != nil || !ordered {
		return segment{}, wrong
	}
	return segment{samples: []string{"-1.2345678901234567e-100"}, write: func(to []byte, d *draw) []byte {
		share := math.Ldexp(float64(d.random.Uint64()>>11), -53)
		return strconv.AppendFloat(to, min(low+share*(high-low), high), 'g', -1, 64)
	}}, nil
}

func pickSegment(words []string) (segment, error) {
	if len(words) == 0 {
		return segment{}, errors.New("it needs words to choose from, as in {{pick red green}}")
	}
	return segment{samples: words, write: func(to []byte, d *draw) []byte {
		i, _ := bits.Mul64(d.random.Uint64(), uint64(len(words)))
		return append(to, words[i]...)
	}}, nil
}

func textSegment(args []string) (segment, error) {
	n, err := strconv.Atoi(strings.Join(args, " "))
	if err != nil || n < 1 || n > maxRequest {
		return segment{}, fmt.Errorf("it needs a length between 1 and %d, as in {{text 16}}", maxRequest)
	}
	const alphabet = "abcdefghijklmnopqrstuvwxyz234567" // five bits per character
	return segment{samples: []string{strings.Repeat("a", n)}, isText: true, write: func(to []byte, d *draw) []byte {
		for left := n; left > 0; left -= 12 {
			random := d.random.Uint64()
			for range min(left, 12) {
				to, random = append(to, alphabet[random%32]), random/32
			}
		}
		return to
	}}, nil
}

// keySegment returns a segment that writes the key with the number that the given function chooses.
func keySegment(prefix string, number func(*draw) int) segment {
	quoted, _ := json.Marshal(prefix) // cannot fail for a string
	escaped := quoted[1 : len(quoted)-1]
	return segment{samples: []string{string(escaped) + "0"}, isText: true, write: func(to []byte, d *draw) []byte {
		return strconv.AppendInt(append(to, escaped...), int64(number(d)), 10)
	}}
}

// appendUUID appends a UUID of version 4, as RFC 9562 defines it.
func appendUUID(to []byte, d *draw) []byte {
	const digits = "0123456789abcdef"
	var id [16]byte
	binary.BigEndian.PutUint64(id[:], d.random.Uint64())
	binary.BigEndian.PutUint64(id[8:], d.random.Uint64())
	id[6], id[8] = id[6]&0x0f|0x40, id[8]&0x3f|0x80
	for i, b := range id {
		if i == 4 || i == 6 || i == 8 || i == 10 {
			to = append(to, '-')
		}
		to = append(to, digits[b>>4], digits[b&0x0f])
	}
	return to
}
