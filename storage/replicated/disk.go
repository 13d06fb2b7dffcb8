package replicated

import (
	"context"
	"io"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/internal/payload"
)

// disk is what a member keeps: raft's log, and the states that committed entries have made.
//
// One goroutine calls Save and Install, one calls Apply, one the methods of raft.Storage; all
// of them at the same time, and with readers beside them. Entries are never changed after they
// were handed over, in either direction.
type disk interface {
	// Identity says whose disk it is. It does not change.
	Identity() identity

	// The log as raft reads it. InitialState has the members as of Applied, and a commit index
	// that is not below it. Snapshot has metadata alone, those of Applied: contents are
	// streamed. A record that is damaged is ErrCompacted, so that it is replaced and not sent.
	raft.Storage

	// Save writes what raft wants to be kept. When sync is set it is durable on return, with
	// all that was saved before. Entries replace those of the same and of higher indexes. What
	// failed is perhaps written; the same is saved again until that succeeds.
	Save(hard *raftpb.HardState, entries []*raftpb.Entry, sync bool) error

	// Apply makes the effects of a committed entry visible to reads, those of a shard at once, and
	// remembers index and term with them. It needs no sync: the log has the entry, and keeps it until its
	// effects are durable.
	Apply(index, term uint64, e *effects) error

	// Release says that raft counts the entries up to index as applied. It reads later ones again even if they took
	// effect, so the log must keep them.
	Release(index uint64)

	// Row is the shard's row as of the last Apply, for who calls that.
	Row(shard uint32) row
	// Epoch is that of the row, for anybody.
	Epoch(shard uint32) uint64
	// Read and Scan are those of storage.Store, as of the last Apply.
	Read(ctx context.Context, shard uint32, keys [][]byte, found func(i int, value []byte)) error
	Scan(ctx context.Context, shard uint32, from, to []byte, yield func(key, value []byte) bool) error

	// Room returns an error where this member should take no more commits: the disk is nearly full,
	// or states are behind. Entries are still saved, into a reserve. It is cheap.
	Room() error

	// Damaged gets an ErrCorrupt when states were found to have changed on the disk.
	Damaged() <-chan error

	// Applied is the index up to which entries took effect.
	Applied() uint64

	// Image opens all states as of the last Apply. The log behind them is kept while it is open.
	Image() (image, error)
	// Hold keeps the log behind index until release is called, within the same bounds as an open image.
	Hold(index uint64) (release func())
	// Receive keeps an image that r has, beside the states and without a change of them, and
	// returns when it is whole and durable. Install then replaces states and log by it, at once.
	// An image that is not installed is closed.
	Receive(ctx context.Context, meta *raftpb.SnapshotMetadata, r io.Reader) (received, error)
	Install(image received) error

	Close() error
}

// identity is given to a disk when it is made.
type identity struct {
	// cluster is the store's id, the same for all members.
	cluster [16]byte
	// member is the member's id in raft: random, so that an emptied disk is another member,
	// whose vote nobody asks for.
	member uint64
	shards uint32
}

func (id identity) info() storage.Info {
	return storage.Info{Name: storeName, Durable: true, ClusterID: id.cluster, Shards: id.shards}
}

// image is a consistent copy of all states, which is read in pieces while commits go on.
type image interface {
	io.ReadCloser
	// Meta has index, term and members of the copy.
	Meta() *raftpb.SnapshotMetadata
}

// received is an image that came from another member.
type received interface {
	io.Closer
	Meta() *raftpb.SnapshotMetadata
}

// row is a shard's row.
type row struct {
	epoch       uint64
	incarnation [16]byte
	time        int64
}

// effects are what a committed entry changes.
type effects struct {
	// rows are those whose epoch was raised, as they stand afterwards.
	rows []shardRow
	// batches are those that were not fenced. They lie in the entry's data, and have the time of the
	// shard's row.
	batches []payload.Batch
	// members is not nil where the entry changed them.
	members *raftpb.ConfState
}

type shardRow struct {
	shard uint32
	row   row
}
