package replica

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"log/slog"
	"maps"
	"math/rand/v2"
	"strconv"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/internal/sys/atomicfile"
	"github.com/quern-io/quern/storage/replicated"
)

const (
	// fileName is the name of the replicaFile, which is stored in the data directory next
	// to the replica's own files.
	fileName = "replica.json"
	tempName = "replica.json.new"

	blankSum = "00000000"
)

// replicaFile holds the information about replicas that a node needs while Consul is unavailable.
type replicaFile struct {
	// Sum is the checksum of the file's text with blankSum in its place. Earlier releases ignore and drop it.
	Sum string    `json:"sum"`
	ID  replicaID `json:"id"`
	// Made is true once the replica with this ID has been created. If Made is true but the
	// directory has no format file, the replica has been lost.
	Made bool `json:"made,omitempty"`
	// Filled has the same meaning as in cluster.Replica.
	Filled bool `json:"filled,omitempty"`
	// Founders distinguishes this store from a store that was restored from one of its backups.
	Founders [cluster.MaxFounders]replicaID `json:"founders,omitzero"`
	// Restored is as in cluster.Record.
	Restored int64 `json:"restored_ms,omitempty"`
	// Protocol is the cluster's protocol version.
	Protocol uint32 `json:"protocol,omitempty"`
	// Features are the features that the cluster has recorded.
	Features cluster.Features `json:"features,omitempty"`
	// Peers holds the replicas of all nodes, by node name.
	Peers map[string]peer `json:"peers,omitempty"`
}

type peer struct {
	ID     replicaID `json:"id"`
	Addr   string    `json:"addr"`
	Filled bool      `json:"filled,omitempty"`
}

// replicaID identifies a replica. It is encoded in hex, because many JSON tools round numbers
// above 2^53.
type replicaID uint64

// MarshalText implements encoding.TextMarshaler.
func (id replicaID) MarshalText() ([]byte, error) { return []byte(id.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (id *replicaID) UnmarshalText(text []byte) error {
	n, err := strconv.ParseUint(string(text), 16, 64)
	*id = replicaID(n)
	return err
}

func (id replicaID) String() string { return fmt.Sprintf("%016x", uint64(id)) }

// newID returns a random, nonzero replica ID.
func newID() replicaID { return replicaID(rand.Uint64()>>1 + 1) }

// loadFile sets r.file. A damaged file is like a missing one, which Replica.learn writes again.
func (r *Replica) loadFile(ctx context.Context) (err error) {
	r.file, err = readFile(r.cfg.FS, r.cfg.Dir)
	if !errors.Is(err, replicated.ErrCorrupt) {
		return err
	}
	r.cfg.Logger.WarnContext(ctx, "replacing a damaged file with what Consul knows; check the disk", slog.Any("err", err))
	return nil
}

// setOrigin copies the fields that tell the store from one that was restored from its backups.
func (f *replicaFile) setOrigin(record cluster.Record) {
	f.Restored = record.Restored
	for i, id := range record.Founders {
		f.Founders[i] = replicaID(id)
	}
}

// readFile reads the replicaFile in dir. It returns the zero value if the file does not
// exist, and also returns replicated.ErrCorrupt if the file is damaged.
func readFile(fsys vfs.FS, dir string) (f replicaFile, err error) {
	path := fsys.PathJoin(dir, fileName)
	file, err := fsys.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return f, nil
	}
	var text []byte
	if err == nil {
		text, err = io.ReadAll(file)
		err = errors.Join(err, file.Close())
	}
	if err != nil {
		return f, fmt.Errorf("quern: %s: %w", path, replicated.Unreadable(err))
	}
	err = json.Unmarshal(text, &f)
	if err == nil && f.Sum != "" && f.Sum != checksum(replaceSum(text, f.Sum, blankSum)) {
		err = errors.New("wrong checksum")
	}
	if err != nil {
		return replicaFile{}, fmt.Errorf("%w: %s: %w", replicated.ErrCorrupt, path, err)
	}
	return f, nil
}

func checksum(text []byte) string { return fmt.Sprintf("%08x", crc32.ChecksumIEEE(text)) }

// replaceSum relies on the checksum being the first value in the text.
func replaceSum(text []byte, from, to string) []byte {
	return bytes.Replace(text, []byte(from), []byte(to), 1)
}

// write atomically and durably replaces the file in dir.
func (f *replicaFile) write(fsys vfs.FS, dir string) error {
	blank := *f
	blank.Sum = blankSum
	text, err := json.MarshalIndent(blank, "", "  ")
	if err != nil {
		return fmt.Errorf("quern: %w", err)
	}
	text = append(text, '\n')
	content := bytes.NewReader(replaceSum(text, blankSum, checksum(text)))
	if err := atomicfile.Write(fsys, fsys.PathJoin(dir, fileName), fsys.PathJoin(dir, tempName), content); err != nil {
		return fmt.Errorf("quern: %w", err)
	}
	return nil
}

// setPeers replaces Peers with the replicas registered in Consul, and reports whether anything
// changed.
func (f *replicaFile) setPeers(all map[string]cluster.Replica) bool {
	peers := make(map[string]peer, len(all))
	for name, r := range all {
		peers[name] = peer{replicaID(r.ID), r.Addr, r.Filled}
	}
	if maps.Equal(peers, f.Peers) {
		return false
	}
	f.Peers = peers
	return true
}

// MarkRestored records the time of a restore in a data directory, in case the directory becomes the
// first replica of a cluster. It chooses no replica ID, because an operator may copy the directory
// to several nodes.
func MarkRestored(fsys vfs.FS, dir string) error {
	file := replicaFile{Restored: time.Now().UnixMilli()}
	return file.write(fsys, dir)
}

// Holds reports whether dir holds a replica, and returns the ID of the replica's store.
func Holds(fsys vfs.FS, dir string) (store [16]byte, ok bool) {
	has, err := replicated.InspectIn(fsys, dir)
	return has.Cluster, err == nil && has.Store == holdsReplica
}

// Recover makes the replica in dir the only founder of a store with the given ID, and opens it.
func Recover(ctx context.Context, fsys vfs.FS, dir string, store [16]byte) (*replicated.Store, error) {
	options := replicated.Options{Dir: dir, FS: fsys}
	file := replicaFile{ID: newID(), Made: true, Filled: true, Restored: time.Now().UnixMilli()}
	file.Founders[0] = file.ID
	if err := replicated.Recover(ctx, options, uint64(file.ID), store); err != nil {
		return nil, err
	}
	if err := file.write(fsys, dir); err != nil {
		return nil, err
	}
	return replicated.Open(options)
}
