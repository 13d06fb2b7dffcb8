package grains

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
)

// Codec is like [Marshal] and [Unmarshal], for a type that may have earlier versions. The zero value has none.
//
// A value of version 1 is its plain JSON. A later one has the form ["$version",2,VALUE], which a program that
// knows no versions fails to decode, where it would read an object as a zero value.
//
// Audience: libraries.
type Codec[V any] struct {
	_        [0]*V     // see erase.go
	versions *versions // nil without upgrades; never changes
	problems []string
}

const versionTag = `["$version",`

// Upgrade returns a copy of c that also has the given upgrades. [StoresWith] reports invalid ones.
func (c Codec[V]) Upgrade(upgrades ...ValueUpgrade[V]) Codec[V] {
	c.versions = new(*c.allVersions())
	c.versions.upgrades = maps.Clone(c.versions.upgrades)
	for _, u := range upgrades {
		c.problems = slices.Concat(c.problems, u.upgrade.problems)
		if err := c.versions.add(new(u.upgrade.onlyJSON()), "the value"); err != nil {
			c.problems = append(c.problems, err.Error())
		}
	}
	return c
}

func (c Codec[V]) allVersions() *versions {
	if c.versions != nil {
		return c.versions
	}
	terms := valueTerms
	terms.owner = "its type"
	return new(newVersions(valueTypeOf[V]().coder, terms))
}

func (c Codec[V]) stored(name string) *storedValue {
	return &storedValue{name: name, of: valueTypeOf[V](), versions: c.allVersions(), problems: c.problems}
}

// Version returns the number of the current version, counted from 1.
func (c Codec[V]) Version() int {
	if c.versions == nil {
		return 1
	}
	return int(c.versions.version)
}

// Marshal encodes a value with its version.
func (c Codec[V]) Marshal(value V) (json.RawMessage, error) {
	plain, err := Marshal(value)
	if err != nil {
		return nil, err
	}
	return c.Wrap(plain), nil
}

// Unmarshal decodes a result of [Codec.Marshal], and converts it to the current version. If the value has a later
// version, the error is STATE_TOO_NEW.
func (c Codec[V]) Unmarshal(data json.RawMessage) (value V, err error) {
	plain, err := c.Unwrap(data)
	if err != nil {
		return value, err
	}
	return Unmarshal[V](plain)
}

// Wrap turns a result of [Marshal] into one of [Codec.Marshal].
func (c Codec[V]) Wrap(plain json.RawMessage) json.RawMessage {
	if len(plain) == 0 || (c.Version() == 1 && !bytes.HasPrefix(plain, []byte(versionTag))) {
		return plain
	}
	return fmt.Appendf(nil, "%s%d,%s]", versionTag, c.Version(), plain)
}

// Unwrap reverses [Codec.Wrap], and converts the value to the current version.
func (c Codec[V]) Unwrap(data json.RawMessage) (json.RawMessage, error) {
	version, plain, err := cutVersionTag(data)
	if err != nil || len(data) == 0 || int(version) == c.Version() {
		return plain, err
	}
	if plain, err = c.allVersions().convert(version, plain, asJSON); err != nil {
		return nil, fmt.Errorf("cannot convert the value: %w", err)
	}
	return plain, nil
}

// Check returns an error if a value cannot be decoded, or if one of its fields appears to have been renamed. Use it
// for a value that [StoresWith] does not protect, because another kind has held it.
func (c Codec[V]) Check(data json.RawMessage) error {
	plain, err := c.Unwrap(data)
	if err != nil {
		return err
	}
	_, err = valueTypeOf[V]().decodeUnlessRenamed(plain)
	return err
}

func cutVersionTag(data []byte) (version uint32, plain []byte, err error) {
	rest, tagged := bytes.CutPrefix(data, []byte(versionTag))
	if !tagged {
		return 1, data, nil
	}
	digits, rest, _ := bytes.Cut(rest, []byte(","))
	plain, closed := bytes.CutSuffix(rest, []byte("]"))
	number, err := strconv.ParseUint(string(digits), 10, 31)
	if err != nil || !closed {
		return 0, nil, errors.New("the value has an invalid version")
	}
	return uint32(number), plain, nil
}
