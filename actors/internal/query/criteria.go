package query

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/paging"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// maxConditions limits the conditions of one query.
const maxConditions = 64

// ErrEntry means that an entry does not have the type of its index.
var ErrEntry = errors.New("an entry of the index is malformed")

// Criteria selects entries by their positions. A position is an entry's key after the prefix of its index: the
// value, followed by the grain's key. In the index without a name, it is only the grain's key.
//
// A Criteria must not be used concurrently.
type Criteria struct {
	index kind.Index
	types []string
	// widths has the size of each field, or 0 for a string.
	widths []int
	tag    string
	// from and to are the range of positions, and tests are the conditions that the range does not imply.
	from, to []byte
	tests    []test
	// given has the tests of all conditions.
	given []test
	merge merge

	// position is the last argument of Match. Its field i is position[starts[i]:starts[i+1]].
	position []byte
	starts   []int
}

// test is a condition on the fields from first to end-1. It holds if low <= their encoding < high, unless it
// is negated.
type test struct {
	first, end     int
	low, high      []byte
	equal, negated bool
	// bound is true for <, <=, > and >=. mayBeNow is true if such a bound is a time, in any usual form.
	bound, mayBeNow bool
	// set is nil unless the operator is "in". The encoding must then also be one of its members.
	set *valueSet
}

// timePattern matches a constant that begins with a date, or is large enough for a Unix time.
var timePattern = regexp.MustCompile(`^"?(\d{4}-\d\d-\d\d|\d{10})`)

var widths = map[string]int{kind.KeyInt: 8, kind.KeyUint: 8, kind.KeyFloat: 8, kind.KeyBool: 1, kind.KeyTime: 12}

// NewCriteria returns the criteria for some conditions, and for a tag that may be empty. It fails with INVALID_FIELD.
func NewCriteria(index kind.Index, where []*quernv1.IndexCondition, tag string) (*Criteria, error) {
	if len(where) > maxConditions {
		return nil, failure.New(failure.InvalidField, "too many conditions: %d, limit %d", len(where), maxConditions)
	}
	c := &Criteria{index: index, types: strings.Split(string(index.Type), ","), tag: tag}
	c.starts = make([]int, len(c.types)+1)
	c.widths = make([]int, len(c.types))
	for i, t := range c.types {
		c.widths[i] = widths[t]
	}
	for _, condition := range where {
		t, err := c.newTest(condition)
		if err != nil {
			return nil, err
		}
		c.given = append(c.given, t)
	}
	c.tests = slices.Clone(c.given)
	if err := c.planMerge(c.plan()); err != nil {
		return nil, err
	}
	return c, nil
}

// clone returns a copy for another goroutine.
func (c *Criteria) clone() *Criteria {
	other := *c
	other.starts = slices.Clone(c.starts)
	return &other
}

func (t *test) identity() string {
	if t.set != nil {
		return fmt.Sprintf("%d in %x", t.first, paging.Fingerprint(t.set.sorted...))
	}
	return fmt.Sprintf("%d %d %x %x %t", t.first, t.end, t.low, t.high, t.negated)
}

// Conditions identifies the conditions that must not change between pages, whatever their order and their spelling. It
// omits the bounds that may follow the clock, and those that only narrow the range. Cursors depend on the result, so its
// form must not change.
func (c *Criteria) Conditions() (conditions []string) {
	for _, t := range c.given {
		if !t.bound {
			conditions = append(conditions, t.identity())
		}
	}
	for _, t := range c.tests {
		if t.bound && !t.mayBeNow && !c.merge.narrows(&t) {
			conditions = append(conditions, t.identity())
		}
	}
	slices.Sort(conditions)
	return slices.Compact(conditions)
}

// Lookup returns the index and the type of a field, given its name or its position. It fails with INVALID_FIELD.
func (c *Criteria) Lookup(field string) (i int, fieldType string, err error) {
	i = slices.Index(c.index.FieldNames(), field)
	if position, err := strconv.Atoi(field); err == nil {
		i = position - 1
	}
	if i < 0 || i >= len(c.types) {
		has := cmp.Or(strings.Join(c.index.FieldNames(), ", "), "only the field 1")
		return 0, "", failure.New(failure.InvalidField, "the values have no field %.100q; they have %s", field, has)
	}
	return i, c.types[i], nil
}

// Name returns the name of a field for a message.
func (c *Criteria) Name(i int) string {
	if names := c.index.FieldNames(); i < len(names) {
		return names[i]
	}
	return "field " + strconv.Itoa(i+1)
}

func (c *Criteria) newTest(condition *quernv1.IndexCondition) (t test, err error) {
	types := c.types
	if condition.GetField() != "" {
		if t.first, _, err = c.Lookup(condition.GetField()); err != nil {
			return t, err
		}
		types = types[t.first : t.first+1]
	}
	if condition.GetOperator() == kind.OperatorIn {
		return c.newSetTest(t.first, types, condition.GetValue())
	}
	constant, fields, err := encode(types, condition.GetValue(), c.index.Name != "")
	if err != nil {
		return t, failure.Wrap(err, failure.InvalidField, "invalid condition on %s: %v", c.Name(t.first), err)
	}
	t.end = t.first + fields
	above := append(slices.Clip(constant), 0) // nothing follows a grain's key
	if c.index.Name != "" {
		above = prefixEnd(constant)
	}
	t.high = kind.KeyEnd
	t.bound = strings.ContainsAny(condition.GetOperator(), "<>")
	t.mayBeNow = t.bound && (c.types[t.end-1] == kind.KeyTime || timePattern.MatchString(condition.GetValue()))
	switch operator := cmp.Or(condition.GetOperator(), "="); operator {
	case "=", "!=":
		t.low, t.high = constant, above
		t.equal, t.negated = operator == "=", operator == "!="
	case "<":
		t.high = constant
	case "<=":
		t.high = above
	case ">":
		t.low = above
	case ">=":
		t.low = constant
	case "^=":
		if c.types[t.end-1] != kind.KeyString {
			return t, failure.New(failure.InvalidField, "the operator ^= needs a string, but %s has the type %s",
				c.Name(t.end-1), c.types[t.end-1])
		}
		if c.index.Name != "" {
			constant = constant[:len(constant)-len(terminator)]
		}
		t.low, t.high = constant, prefixEnd(constant)
	default:
		return t, failure.New(failure.InvalidField, "unknown operator %.20q; use =, !=, <, <=, >, >=, ^= or in", operator)
	}
	return t, nil
}

// terminator ends each string of a value.
var terminator = kind.AppendKeyString(nil, "", false)

// prefixEnd returns a bound that separates the positions with a prefix from the higher ones.
func prefixEnd(prefix []byte) []byte {
	if end := record.PrefixEnd(prefix); end != nil {
		return end
	}
	return kind.KeyEnd
}

// plan sets the range, and removes the tests that it implies. It returns the leading fields, on which all matches
// agree, and the index of the field after them.
func (c *Criteria) plan() (fixed []byte, next int) {
	for {
		at := slices.IndexFunc(c.tests, func(t test) bool { return t.equal && t.first == next && t.end < len(c.types) })
		if at < 0 {
			break
		}
		fixed = append(fixed, c.tests[at].low...)
		next = c.tests[at].end
		c.tests = slices.Delete(c.tests, at, at+1)
	}
	c.from, c.to = fixed, prefixEnd(fixed)
	var others []test
	for _, t := range c.tests {
		if t.first != next || t.negated {
			others = append(others, t)
			continue
		}
		if t.set != nil {
			others = append(others, t)
		}
		if from := slices.Concat(fixed, t.low); bytes.Compare(from, c.from) > 0 {
			c.from = from
		}
		if to := slices.Concat(fixed, t.high); bytes.Compare(to, c.to) < 0 && !bytes.Equal(t.high, kind.KeyEnd) {
			c.to = to
		}
	}
	c.tests = others
	return fixed, next
}

// Range returns the keys that can match, given the prefix of the index: from <= key < to.
func (c *Criteria) Range(prefix []byte) (from, to []byte) {
	if bytes.Equal(c.to, kind.KeyEnd) {
		return slices.Concat(prefix, c.from), record.PrefixEnd(prefix)
	}
	return slices.Concat(prefix, c.from), slices.Concat(prefix, c.to)
}

// InRange reports whether a position lies in the range.
func (c *Criteria) InRange(position []byte) bool {
	return bytes.Compare(c.from, position) <= 0 && bytes.Compare(position, c.to) < 0
}

// Match reports whether a position in the range meets all conditions. It fails with [ErrEntry].
func (c *Criteria) Match(position []byte) (bool, error) {
	if !c.split(position) {
		return false, ErrEntry
	}
	for i := range c.tests {
		t := &c.tests[i]
		fields := position[c.starts[t.first]:c.starts[t.end]]
		if !t.holds(fields) {
			return false, nil
		}
	}
	return c.tag == "" || keyspace.Tag(string(c.Key())) == c.tag, nil
}

func (t *test) holds(fields []byte) bool {
	if t.set != nil {
		return t.set.has[string(fields)]
	}
	inside := bytes.Compare(t.low, fields) <= 0 && bytes.Compare(fields, t.high) < 0
	return inside != t.negated
}

// filters reports whether Match can exclude a position in the range.
func (c *Criteria) filters() bool { return len(c.tests) > 0 || c.tag != "" }

// split finds the fields of a position, and reports whether it has them all.
func (c *Criteria) split(position []byte) bool {
	c.position = position
	if c.index.Name == "" {
		c.starts[1] = len(position)
		return true
	}
	at := 0
	for i, width := range c.widths {
		if width == 0 {
			width = stringWidth(position[at:])
		}
		at += width
		if at > len(position) {
			return false
		}
		c.starts[i+1] = at
	}
	return true
}

// stringWidth returns the size of the string at the start of b, or more than len(b) if the string does not end.
func stringWidth(b []byte) int {
	for at := 0; ; at += 2 { // skips an escaped zero
		zero := bytes.IndexByte(b[min(at, len(b)):], 0)
		if zero < 0 {
			return len(b) + 1
		}
		at += zero
		if at+1 < len(b) && b[at+1] == terminator[1] {
			return at + len(terminator)
		}
	}
}

// Field returns the encoding of a field of the last position that was passed to Match.
func (c *Criteria) Field(i int) []byte { return c.position[c.starts[i]:c.starts[i+1]] }

// Key returns the grain's key in the last position that was passed to Match.
func (c *Criteria) Key() []byte {
	if c.index.Name == "" {
		return c.position
	}
	return c.position[c.starts[len(c.types)]:]
}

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
