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

// Audit is what a test needs to check a member's invariants. In an idle group, Running equals Stored at every
// member. At any time, members with the same Applied have the same Stored and the same Digest.
type Audit struct {
	// Applied is the index of the last entry that took effect. Stored and Digest are as of that entry.
	Applied uint64
	// Stored is the configuration that is kept with the states.
	Stored Configuration
	// Running is the configuration by which raft counts votes and acknowledgements.
	Running Configuration
	// Digest covers the epochs and the records of all shards.
	Digest [sha256.Size]byte
}

// Configuration says which members vote and which only have a copy. Each list is sorted.
type Configuration struct {
	Voters, Learners []uint64
	// Outgoing are the former voters during a joint configuration, and Demoted are those of them that become
	// learners when it ends.
	Outgoing, Demoted []uint64
}

// Equal reports whether both configurations give every member the same role.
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

// Audit reads this member's whole copy, after a checkpoint. It needs no majority, and commits go on meanwhile.
// Errors: ErrClosed, ErrStopped, the context's, and those of the file system.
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
