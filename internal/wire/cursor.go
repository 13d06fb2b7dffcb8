package wire

import (
	"fmt"

	"google.golang.org/protobuf/encoding/protowire"
)

// These are the wire types that the fields of a frame use. A known field with an unexpected wire
// type is skipped like an unknown field.
const (
	varint  = uint64(protowire.VarintType)
	message = uint64(protowire.BytesType) // also used for strings and packed lists
)

// cursor iterates over the fields of an encoded message.
type cursor struct {
	rest []byte
	// tag is the current protobuf field's number and wire type. Its value is in number or in value.
	tag    uint64
	number uint64
	value  []byte
	err    error // set if cursor.next stopped on malformed input
}

// next advances to the next field, and returns false at the end of the message or on malformed
// input.
func (c *cursor) next() bool {
	b := c.rest
	if len(b) == 0 {
		return false
	}
	// Most fields have a one-byte tag and a one-byte value or length.
	if len(b) >= 2 && b[0] >= 1<<3 && b[0] < 1<<7 && b[1] < 1<<7 {
		switch uint64(b[0] & 7) {
		case varint:
			c.tag = uint64(b[0])
			c.number = uint64(b[1])
			c.rest = b[2:]
			return true
		case message:
			if end := 2 + int(b[1]); end <= len(b) {
				c.tag = uint64(b[0])
				c.value = b[2:end]
				c.rest = b[end:]
				return true
			}
		}
	}
	return c.any()
}

// any is the slow path of cursor.next, and handles every field encoding.
func (c *cursor) any() bool {
	var n int
	if c.rest[0] < 1<<7 {
		c.tag, n = uint64(c.rest[0]), 1
	} else {
		c.tag, n = protowire.ConsumeVarint(c.rest)
	}
	field, typ := protowire.DecodeTag(c.tag)
	if n < 0 || field < protowire.MinValidNumber {
		return c.fail(n)
	}
	c.rest = c.rest[n:]
	switch typ {
	case protowire.VarintType:
		c.number, n = protowire.ConsumeVarint(c.rest)
	case protowire.BytesType:
		c.value, n = protowire.ConsumeBytes(c.rest)
	default:
		n = protowire.ConsumeFieldValue(field, typ, c.rest)
	}
	if n < 0 {
		return c.fail(n)
	}
	c.rest = c.rest[n:]
	return true
}

func (c *cursor) fail(n int) bool {
	if n >= 0 {
		c.err = malformed("tag", fmt.Errorf("invalid field number %d", c.tag>>3))
	} else {
		c.err = malformed("frame", protowire.ParseError(n))
	}
	return false
}

func malformed(what string, err error) error { return fmt.Errorf("cannot decode %s: %w", what, err) }
