//go:build long

package peers

import (
	"context"
	"fmt"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protowire"
)

// Etcd is a connection to an etcd server.
type Etcd struct{ conn *grpc.ClientConn }

// EtcdLocks implements Locks with etcd transactions. Take creates a key under the caller's lease
// if the key does not exist. Give deletes the key unless the key has been replaced since Take
// created it. etcd's own clients take the same steps for an uncontended lock. As with those
// clients, all callers share one gRPC connection.
type EtcdLocks struct {
	to        *Etcd
	leases    []uint64 // indexed by caller
	revisions []uint64 // for each caller, the revision at which its lock was created
}

// Locks grants a lease to each caller, and returns the locks.
func (e *Etcd) Locks(ctx context.Context, callers int) (*EtcdLocks, error) {
	l := &EtcdLocks{to: e, revisions: make([]uint64, callers)}
	for range callers {
		lease, err := e.lease(ctx)
		if err != nil {
			return nil, err
		}
		l.leases = append(l.leases, lease)
	}
	return l, nil
}

// Take implements Locks.
func (l *EtcdLocks) Take(ctx context.Context, caller int, key string) (bool, error) {
	put := appendText(nil, 1, key)
	put = appendNumber(put, 3, l.leases[caller])
	done, revision, err := l.to.when(ctx, key, 0, appendMessage(nil, 2, put))
	if done {
		l.revisions[caller] = revision
	}
	return done, err
}

// Give implements Locks.
func (l *EtcdLocks) Give(ctx context.Context, caller int, key string) (bool, error) {
	done, _, err := l.to.when(ctx, key, l.revisions[caller], appendMessage(nil, 3, appendText(nil, 1, key)))
	return done, err
}

// The method named "when" runs one operation (an etcdserverpb.RequestOp) on the condition that the
// key has the given creation revision. A key that does not exist has the creation revision 0. The
// results are whether the operation ran, and the store's revision.
func (e *Etcd) when(ctx context.Context, key string, created uint64, operation []byte) (done bool, revision uint64, err error) {
	const target = 1 // compare the creation revision (CREATE); the operator defaults to EQUAL
	compare := appendNumber(nil, 2, target)
	compare = appendText(compare, 3, key)
	compare = appendNumber(compare, 5, created)
	request := appendMessage(appendMessage(nil, 1, compare), 2, operation)
	answer, err := e.call(ctx, "/etcdserverpb.KV/Txn", request)
	if err != nil {
		return false, 0, err
	}
	header, succeeded, err := etcdField(answer, 1, 2)
	if err != nil {
		return false, 0, err
	}
	_, revision, err = etcdField(header, 0, 3)
	return succeeded != 0, revision, err
}

// lease grants a lease that lasts for peerSession.
func (e *Etcd) lease(ctx context.Context) (uint64, error) {
	answer, err := e.call(ctx, "/etcdserverpb.Lease/LeaseGrant", appendNumber(nil, 1, uint64(peerSession.Seconds())))
	if err != nil {
		return 0, err
	}
	_, id, err := etcdField(answer, 0, 2)
	if err == nil && id == 0 {
		err = fmt.Errorf("peers: etcd granted no lease: %x", answer)
	}
	return id, err
}

func (e *Etcd) call(ctx context.Context, method string, request []byte) (answer []byte, err error) {
	err = e.conn.Invoke(ctx, method, request, &answer, grpc.ForceCodec(asBytes{}), grpc.WaitForReady(true))
	if err != nil {
		return nil, fmt.Errorf("peers: etcd: %s: %w", method, err)
	}
	return answer, nil
}

// asBytes is a codec for messages that are already encoded. The few messages needed here do not
// justify a dependency on etcd's generated code.
type asBytes struct{}

// Marshal implements encoding.Codec.
func (asBytes) Marshal(v any) ([]byte, error) {
	if b, ok := v.([]byte); ok {
		return b, nil
	}
	return nil, fmt.Errorf("peers: cannot marshal %T: want []byte", v)
}

// Unmarshal implements encoding.Codec.
func (asBytes) Unmarshal(data []byte, v any) error {
	to, ok := v.(*[]byte)
	if !ok {
		return fmt.Errorf("peers: cannot unmarshal into %T: want *[]byte", v)
	}
	*to = append([]byte(nil), data...)
	return nil
}

// Name implements encoding.Codec.
func (asBytes) Name() string { return "proto" }

func appendNumber(b []byte, field protowire.Number, v uint64) []byte {
	return protowire.AppendVarint(protowire.AppendTag(b, field, protowire.VarintType), v)
}

func appendText(b []byte, field protowire.Number, v string) []byte {
	return protowire.AppendString(protowire.AppendTag(b, field, protowire.BytesType), v)
}

func appendMessage(b []byte, field protowire.Number, v []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(b, field, protowire.BytesType), v)
}

// etcdField extracts two fields from an encoded message: a nested message and a number. A missing
// field is returned as empty or 0.
func etcdField(b []byte, message, number protowire.Number) (content []byte, v uint64, err error) {
	for len(b) > 0 {
		field, kind, n := protowire.ConsumeTag(b)
		if n < 0 {
			return nil, 0, fmt.Errorf("peers: etcd's answer: %w", protowire.ParseError(n))
		}
		value := b[n:]
		size := protowire.ConsumeFieldValue(field, kind, value)
		if size < 0 {
			return nil, 0, fmt.Errorf("peers: etcd's answer: %w", protowire.ParseError(size))
		}
		switch {
		case field == message && kind == protowire.BytesType:
			content, _ = protowire.ConsumeBytes(value)
		case field == number && kind == protowire.VarintType:
			v, _ = protowire.ConsumeVarint(value)
		}
		b = value[size:]
	}
	return content, v, nil
}
