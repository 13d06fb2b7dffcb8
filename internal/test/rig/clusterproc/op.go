package clusterproc

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
)

// Kind is the type of an operation.
type Kind uint8

// The types of operations.
const (
	Add     Kind = iota // increments a counter; Value is the new value
	Get                 // reads a counter
	Grant               // acquires a lock; Value is the fencing token
	Release             // releases a lock; Value is the fencing token
)

// Outcome is the result of an operation, as far as its client knows.
type Outcome uint8

// An operation succeeded, was certainly not applied, or may have been applied.
const (
	Done Outcome = iota
	NotDone
	Unknown
)

// Op is one operation as its client observed it. Times come from [Now].
type Op struct {
	Kind    Kind
	Outcome Outcome
	// Side is the client's side of the network. Only is true if the client knows just the node on
	// that side, and false if the client knows all nodes.
	Side uint8
	Only bool
	// Node is the number of the node that replied, or 0 if the node is unknown.
	Node uint8
	// Key identifies a counter or a lock.
	Key   uint32
	Shard uint32
	// Epoch is 0 if the epoch is unknown.
	Epoch uint64
	Value int64
	// Due is when the operation was scheduled to start, Sent is when it actually started, and End
	// is when it returned.
	Due, Sent, End int64
}

// OpWriter encodes operations to a stream. An OpWriter is not safe for concurrent use.
type OpWriter struct{ b *bufio.Writer }

// NewOpWriter returns an OpWriter that writes to w.
func NewOpWriter(w io.Writer) *OpWriter { return &OpWriter{bufio.NewWriter(w)} }

// Write writes one operation.
func (w *OpWriter) Write(op *Op) error {
	if err := binary.Write(w.b, binary.LittleEndian, op); err != nil {
		return fmt.Errorf("clusterproc: %w", err)
	}
	return nil
}

// Flush writes any buffered operations to the underlying writer.
func (w *OpWriter) Flush() error {
	if err := w.b.Flush(); err != nil {
		return fmt.Errorf("clusterproc: %w", err)
	}
	return nil
}

// ReadOps reads all operations that an OpWriter wrote.
func ReadOps(r io.Reader) ([]Op, error) {
	b := bufio.NewReader(r)
	var ops []Op
	for {
		var op Op
		switch err := binary.Read(b, binary.LittleEndian, &op); {
		case errors.Is(err, io.EOF):
			return ops, nil
		case err != nil:
			return nil, fmt.Errorf("clusterproc: %w", err)
		}
		ops = append(ops, op)
	}
}
