package replicated

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	"go.etcd.io/raft/v3/raftpb"
)

// Audit holds the data that a test needs to check a replica's invariants. In an idle group, the
// fields Running and Stored are equal on every replica. At any time, replicas that agree on the
// field Applied also agree on the fields Stored and Digest.
type Audit struct {
	// Applied is the index of the last applied entry. The fields Stored and Digest are as of that
	// entry.
	Applied uint64
	// Stored is the configuration that is saved in the state database.
	Stored Configuration
	// Running is the configuration that raft uses to count votes and acknowledgements.
	Running Configuration
	// Digest covers the epochs and the records of all shards.
	Digest [sha256.Size]byte
}

// Configuration lists the voters and the learners of a group. Each list is sorted.
type Configuration struct {
	Voters, Learners []uint64
	// During a joint configuration, Outgoing lists the old voters, and Demoted lists the old
	// voters that become learners when the joint configuration ends.
	Outgoing, Demoted []uint64
}

// Equal reports whether both configurations give every replica the same role.
func (c Configuration) Equal(other Configuration) bool {
	return slices.Equal(c.Voters, other.Voters) && slices.Equal(c.Learners, other.Learners) &&
		slices.Equal(c.Outgoing, other.Outgoing) && slices.Equal(c.Demoted, other.Demoted)
}

func storedConfiguration(s *raftpb.ConfState) Configuration {
	sorted := func(ids []uint64) []uint64 { return slices.Sorted(slices.Values(ids)) }
	return Configuration{sorted(s.GetVoters()), sorted(s.GetLearners()), sorted(s.GetVotersOutgoing()), sorted(s.GetLearnersNext())}
}

func (c *core) configuration() Configuration {
	now := c.raw.Status().Config
	return Configuration{sortedIDs(now.Voters[0]), sortedIDs(now.Learners), sortedIDs(now.Voters[1]), sortedIDs(now.LearnersNext)}
}

func sortedIDs(set map[uint64]struct{}) []uint64 { return slices.Sorted(maps.Keys(set)) }

// Audit takes a checkpoint and reads all of this replica's data. Audit needs no majority and does
// not block commits. Audit returns ErrClosed, ErrStopped, the context's error or a file system
// error.
func (s *Store) Audit(ctx context.Context) (_ Audit, err error) {
	_, end, err := s.begin(ctx)
	if err != nil {
		return Audit{}, err
	}
	defer end()
	running, ok := ask(s.group, (*core).configuration)
	if !ok {
		return Audit{}, s.group.err
	}
	image, err := s.disk.Image()
	if err != nil {
		return Audit{}, err
	}
	defer func() { err = errors.Join(err, image.Close()) }()
	digest := sha256.New()
	for err == nil {
		if err = ctx.Err(); err == nil {
			_, err = io.CopyN(digest, image, chunkBytes)
		}
	}
	if !errors.Is(err, io.EOF) {
		return Audit{}, fmt.Errorf("replicated: audit: %w", err)
	}
	meta := image.Meta()
	return Audit{meta.GetIndex(), storedConfiguration(meta.GetConfState()), running, [sha256.Size]byte(digest.Sum(nil))}, nil
}
