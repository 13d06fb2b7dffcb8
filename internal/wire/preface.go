package wire

import (
	"bytes"
	"errors"
	"fmt"
	"io"
)

const (
	// FirstByte is the first byte of a preface.
	FirstByte byte = 0x89
	// ALPN is the name under which the protocol is negotiated over TLS.
	ALPN = "quern/1"

	// StorePreface starts a connection between replicas of the store. Such connections share the
	// port with streams, whose preface never starts with these bytes.
	StorePreface = "\x89QR"

	version     = 1
	prefaceSize = 24
	magic       = "\x89QUERN\r\n"
)

// ErrUnsupported means that the peer did not send a valid preface of the same protocol version.
var ErrUnsupported = errors.New("wire: peer does not support this protocol")

func preface() []byte {
	b := append(make([]byte, 0, prefaceSize), magic...)
	return append(b, version)[:prefaceSize]
}

// ReadPreface reads the rest of a preface whose first byte has already been read. ReadPreface
// fails as soon as it sees an unexpected byte.
func ReadPreface(r io.Reader) error {
	b := make([]byte, prefaceSize)
	b[0] = FirstByte
	for n := 1; n < prefaceSize; {
		m, err := r.Read(b[n:])
		n += m
		if invalid := checkPreface(b[:n]); invalid != nil {
			return invalid
		}
		if err != nil && n < prefaceSize {
			return fmt.Errorf("%w: %w", ErrUnsupported, err)
		}
	}
	return nil
}

// checkPreface checks that b is a prefix of the expected preface.
func checkPreface(b []byte) error {
	switch want := preface()[:len(b)]; {
	case bytes.Equal(b, want):
		return nil
	case len(b) > len(magic) && bytes.HasPrefix(b, []byte(magic)) && b[len(magic)] != version:
		return fmt.Errorf("%w: got version %d, want %d", ErrUnsupported, b[len(magic)], version)
	default:
		return fmt.Errorf("%w: received %q", ErrUnsupported, b)
	}
}
