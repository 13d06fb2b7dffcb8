package plan

import (
	"bytes"
	"encoding"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/quern-io/quern/internal/text/duration"
	"github.com/quern-io/quern/internal/values/jsonvalue"
)

// A reader decodes any valid JSON into any Go type, by the rules that encoding/json has in Go 1.26. Later
// releases of Go know more methods and tag options. The encoder ignores those, so encoding/json would
// misread its output, and the meaning of stored data would depend on the compiler.
type reader struct {
	decoder
	readOptions

	// object and path say which field is being decoded, for error messages.
	object reflect.Type
	path   []string
	// respelled lists the whole numbers that were read as integers, but not written as digits.
	respelled []respelling
}

// A respelling replaces a range of a text.
type respelling struct {
	start, end int
	digits     string
}

type readOptions struct {
	wholeNumbers bool // an integer may be written as 3.0 or 1e3
	exact        bool // an array of the wrong length and a repeated member are errors
	strict       bool // an unknown member is an error
	durations    bool // a time.Duration may be a string
	bareMessages bool // see compiler.bareMessages
}

// newReader returns a reader for a copy of b, because an unmarshaler might keep its argument.
func newReader(b []byte, options readOptions) (*reader, error) {
	if !json.Valid(b) {
		return nil, syntaxError(b)
	}
	return &reader{text: bytes.Clone(b), readOptions: options}, nil
}

// syntaxError says why b is not JSON.
func syntaxError(b []byte) error {
	var first json.RawMessage
	values := json.NewDecoder(bytes.NewReader(b))
	if values.Decode(&first) != nil {
		return json.Unmarshal(b, &first)
	}
	rest := bytes.TrimSpace(b[values.InputOffset():])
	return fmt.Errorf("unexpected %q after the JSON value", rest[:min(len(rest), 20)])
}

// peek skips white space, and returns the first character of the next value.
func (r *reader) peek() byte {
	r.at = skipSpace(r.text, r.at)
	return r.text[r.at]
}

// next consumes and returns the next value.
func (r *reader) next() []byte {
	start := skipSpace(r.text, r.at)
	r.at, _ = valueEnd(r.text, start)
	return r.text[start:r.at:r.at]
}

// each calls read for each element of an array or each member of an object, until read fails.
func (r *reader) each(opening, closing byte, read func() error) (err error) {
	r.list(opening, closing, func() bool {
		err = read()
		return err == nil
	})
	return err
}

// name consumes the name of a member and its colon, and returns the name with its quotes.
func (r *reader) name() []byte {
	start := skipSpace(r.text, r.at)
	end := stringEnd(r.text, start)
	r.at = skipSpace(r.text, end) + 1
	return r.text[start:end:end]
}

func (r *reader) mismatch(value string, t reflect.Type) error {
	err := &json.UnmarshalTypeError{Value: value, Type: t, Offset: int64(r.at), Field: strings.Join(r.path, ".")}
	if r.object != nil {
		err.Struct = r.object.Name()
	}
	return err
}

// inMember adds the path of the member that is being decoded to an error, which may be nil.
func (r *reader) inMember(err error) error {
	if err == nil || len(r.path) == 0 {
		return err
	}
	return fmt.Errorf("member %.200q: %w", strings.Join(r.path, "."), err)
}

// unmarshal lets the value v decode itself.
func (r *reader) unmarshal(own json.Unmarshaler, v reflect.Value, text []byte) error {
	r.noteOwn(v.Type(), text)
	err := own.UnmarshalJSON(text)
	fixZones(v)
	if err != nil && v.Type() == timeType {
		err = fmt.Errorf(`%.100s is not a time in RFC 3339, such as "2030-01-31T12:00:00Z" or "2030-01-31T13:00:00+01:00"`, text)
	}
	return r.inMember(err)
}

// destination follows the pointers in v, and allocates those that are nil. For the value null, it stops at
// the first pointer. The second result is the destination's address if its methods count. If the type has no
// name and isTarget is false, or if the pointer to it has a name, they count only if the encoder uses them too.
func destination(v reflect.Value, isTarget, null bool) (_ reflect.Value, methods any) {
	hasMethods := isTarget || v.Type().Name() != ""
	for v.Kind() == reflect.Pointer {
		if null {
			return v, nil
		}
		if v.IsNil() {
			v.Set(reflect.New(v.Type().Elem()))
		}
		hasMethods = v.Type().Name() == ""
		v = v.Elem()
	}
	if !hasMethods && !encodesItself(v.Type()) {
		return v, nil
	}
	return v, v.Addr().Interface()
}

// read decodes the next value. isTarget is true if the caller has reached v through a pointer.
func (r *reader) read(v reflect.Value, isTarget bool) error {
	first := r.peek()
	if first != 'n' && IsMessagePointer(v.Type()) && !r.bareMessages {
		text := r.next()
		complete, err := decodeProtoJSON(text, v, r.strict)
		r.uncertain = r.uncertain || !complete
		r.noteOwn(v.Type(), text)
		return r.inMember(err)
	}
	if r.wholeNumbers && startsNumber(first) {
		return r.number(r.next(), v, isTarget)
	}
	if first != '{' && first != '[' {
		return r.literal(r.next(), v, isTarget)
	}
	v, methods := destination(v, isTarget, false)
	if own, ok := methods.(json.Unmarshaler); ok {
		return r.unmarshal(own, v, r.next())
	}
	_, wantsText := methods.(encoding.TextUnmarshaler)
	switch kind := v.Kind(); {
	case wantsText:
	case kind == reflect.Interface:
		return json.Unmarshal(r.next(), v.Addr().Interface())
	case first == '{' && kind == reflect.Struct:
		return r.fields(v)
	case first == '{' && kind == reflect.Map:
		return r.entries(v)
	case first == '[' && (kind == reflect.Slice || kind == reflect.Array):
		return r.elements(v)
	}
	return r.mismatch(describeValue(first), v.Type())
}

// number decodes the number that has just been consumed. An integer takes a whole number in any spelling. A type that
// decodes itself may give the spelling a meaning, so it gets plain digits only if it refuses the number as written.
func (r *reader) number(token []byte, v reflect.Value, isTarget bool) error {
	to, methods := destination(v, isTarget, false)
	_, decodesItself := methods.(json.Unmarshaler)
	if !decodesItself && !to.CanInt() && !to.CanUint() {
		return r.literal(token, v, isTarget)
	}
	digits := jsonvalue.Integer(string(token))
	if digits == string(token) {
		return r.literal(token, v, isTarget)
	}
	if decodesItself && r.literal(token, v, isTarget) == nil {
		return nil
	}
	to.SetZero()
	r.respelled = append(r.respelled, respelling{r.at - len(token), r.at, digits})
	return r.literal([]byte(digits), v, isTarget)
}

// describeValue returns the type of the JSON value that starts with the given character.
func describeValue(first byte) string {
	switch first {
	case '{':
		return "object"
	case '[':
		return "array"
	case '"':
		return "string"
	case 't', 'f':
		return "bool"
	default:
		return "number"
	}
}

// readQuoted decodes the next value into a field that has the option "string". A marshaler ignores
// that option, so its unmarshaler gets the whole value if it does not accept the inside of the string.
func (r *reader) readQuoted(v reflect.Value, isTarget bool) (err error) {
	token := r.next()
	if string(token) == "null" {
		return r.literal(token, v, isTarget)
	}
	if inner, ok := unquote(token); ok && inner != "" {
		err = r.literal([]byte(inner), v, isTarget)
	} else {
		err = fmt.Errorf("json: invalid use of ,string struct tag, trying to unmarshal %.100s into %v", token, v.Type())
	}
	if err != nil && encodesItself(pointee(v.Type())) {
		v.SetZero()
		return r.literal(token, v, isTarget)
	}
	return err
}

func unquote(token []byte) (text string, ok bool) {
	d := decoder{text: token}
	ok = bytes.HasPrefix(token, []byte(`"`)) && d.string(&text) && d.at == len(token)
	return text, ok
}

// literal decodes a value that is neither an object nor an array. The token is not empty, but may be
// anything if it comes from readQuoted.
func (r *reader) literal(token []byte, v reflect.Value, isTarget bool) error {
	null := token[0] == 'n'
	v, methods := destination(v, isTarget, null)
	if own, ok := methods.(json.Unmarshaler); ok {
		return r.unmarshal(own, v, token)
	}
	own, wantsText := methods.(encoding.TextUnmarshaler)
	text, isString := unquote(token)
	switch kind := v.Kind(); {
	case string(token) == "null":
		if kind == reflect.Pointer || kind == reflect.Slice || kind == reflect.Map || kind == reflect.Interface {
			v.SetZero()
		}
		r.nulls = r.nulls || !takesNull(v.Type())
		return nil
	case wantsText && isString:
		err := own.UnmarshalText([]byte(text))
		fixZones(v)
		return r.inMember(err)
	case wantsText:
	case kind == reflect.Interface:
		return json.Unmarshal(token, v.Addr().Interface())
	case isString:
		return r.setText(text, v)
	case kind == reflect.Bool && (string(token) == "true" || string(token) == "false"):
		v.SetBool(token[0] == 't')
		return nil
	case startsNumber(token[0]):
		return r.setNumber(string(token), v)
	}
	return r.mismatch(describeValue(token[0]), v.Type())
}

func startsNumber(c byte) bool { return c == '-' || ('0' <= c && c <= '9') }

func (r *reader) setText(text string, v reflect.Value) error {
	switch {
	case v.Type() == numberType:
		return r.setNumber(text, v)
	case v.Type() == durationType && r.durations:
		return r.setDuration(text, v)
	case v.Kind() == reflect.String:
		v.SetString(text)
		return nil
	case v.Kind() == reflect.Slice && v.Type().Elem().Kind() == reflect.Uint8:
		data, err := base64.StdEncoding.DecodeString(text)
		v.SetBytes(data)
		return r.inMember(err)
	default:
		return r.mismatch("string", v.Type())
	}
}

var durationType = reflect.TypeFor[time.Duration]()

func (r *reader) setDuration(text string, v reflect.Value) error {
	d, err := duration.Parse(text)
	if err != nil {
		return fmt.Errorf("%w: %.200v", r.mismatch("string", v.Type()), err.Error())
	}
	v.SetInt(int64(d))
	return nil
}

func (r *reader) setNumber(number string, v reflect.Value) error {
	var err error
	switch {
	case v.Type() == numberType:
		if !json.Valid([]byte(number)) || !startsNumber(number[0]) || isSpace(number[len(number)-1]) {
			return fmt.Errorf("json: invalid number literal, trying to unmarshal %.100q into Number", number)
		}
		v.SetString(number)
	case v.CanInt():
		var n int64
		n, err = strconv.ParseInt(number, 10, v.Type().Bits())
		v.SetInt(n)
	case v.CanUint():
		var n uint64
		n, err = strconv.ParseUint(number, 10, v.Type().Bits())
		v.SetUint(n)
	case v.CanFloat():
		var n float64
		n, err = strconv.ParseFloat(number, v.Type().Bits())
		v.SetFloat(n)
	default:
		return r.mismatch("number", v.Type())
	}
	if err != nil {
		return r.mismatch("number "+number, v.Type())
	}
	return nil
}

var objects sync.Map // maps the reflect.Type of a struct to its *node

// objectOf returns the node that a struct would have without its methods. Only its members may be used.
func objectOf(t reflect.Type) *node {
	cached, ok := objects.Load(t)
	if !ok {
		c := compiler{nodes: make(map[use]*node)}
		n := c.newNode(t, inJSON)
		c.compileObject(n)
		cached, _ = objects.LoadOrStore(t, n)
	}
	n, _ := cached.(*node)
	return n
}

func (r *reader) fields(v reflect.Value) error {
	n := objectOf(v.Type())
	outer := r.object
	r.object = n.typ
	given := make([]*member, 0, 16)
	err := r.each('{', '}', func() error {
		name, _ := unquote(r.name())
		m := n.member(name)
		if m == nil && r.strict {
			return fmt.Errorf("json: unknown field %q", name)
		}
		if m == nil {
			r.uncertain = true
			r.next()
			return nil
		}
		if r.exact {
			if slices.Contains(given, m) {
				return r.repeated(m.name)
			}
			given = append(given, m)
		}
		read := r.read
		if m.node.mode&quoted != 0 {
			read = r.readQuoted
		}
		r.path = append(r.path, m.name)
		err := read(m.node.value(locate(n, v.Addr().UnsafePointer(), m.path)), false)
		r.path = r.path[:len(r.path)-1]
		return err
	})
	r.object = outer
	return err
}

func (r *reader) repeated(name string) error {
	return r.inMember(fmt.Errorf("%.100q is given twice; send it once", name))
}

func (r *reader) entries(v reflect.Value) error {
	t := v.Type()
	key := reflect.New(t.Key()).Elem()
	hasMethods := reflect.PointerTo(t.Key()).Implements(textUnmarshaler)
	if !hasMethods && key.Kind() != reflect.String && !key.CanInt() && !key.CanUint() {
		return r.mismatch("object", t)
	}
	if v.IsNil() {
		v.Set(reflect.MakeMap(t))
	}
	value := reflect.New(t.Elem()).Elem()
	return r.each('{', '}', func() error {
		key.SetZero()
		value.SetZero()
		var err error
		token := r.name()
		name, _ := unquote(token)
		switch {
		case hasMethods:
			err = r.literal(token, key, true)
		case key.Kind() == reflect.String:
			key.SetString(name)
		default:
			err = r.setNumber(name, key)
		}
		if err == nil && r.exact && v.MapIndex(key).IsValid() {
			err = r.repeated(name)
		}
		if err == nil {
			err = r.read(value, false)
		}
		if err == nil {
			v.SetMapIndex(key, value)
		}
		return err
	})
}

// elements decodes an array. Unless r is exact, a Go array drops surplus elements, and its missing ones are zero.
func (r *reader) elements(v reflect.Value) error {
	isSlice := v.Kind() == reflect.Slice
	count := 0
	err := r.each('[', ']', func() error {
		if isSlice && count == v.Len() {
			v.Grow(1)
			v.SetLen(count + 1)
		}
		count++
		if count > v.Len() {
			r.next()
			return nil
		}
		return r.read(v.Index(count-1), false)
	})
	switch {
	case isSlice && count == 0:
		v.Set(reflect.MakeSlice(v.Type(), 0, 0))
	case isSlice:
		v.SetLen(count)
	case err == nil && r.exact && count != v.Len():
		return r.inMember(fmt.Errorf("the array must have %d elements, but has %d", v.Len(), count))
	default:
		for i := count; i < v.Len(); i++ {
			v.Index(i).SetZero()
		}
	}
	return err
}
