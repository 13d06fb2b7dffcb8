//go:build !unix

package wire

import "net"

func (*reader) readsBy(net.Conn) {}

// read reads once. On this platform the reader holds a buffer while the read blocks.
func (r *reader) read() error {
	r.borrow()
	r.n, r.err = r.conn.Read((*r.buf)[r.end:])
	return r.err
}
