package query

import (
	"context"
	"slices"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Compare reports the outcome that importing the keys of q into the kind k would have, without changing
// anything. The argument "next" is the lowest version or fencing token that such an import would
// reject.
func (s *Scanner) Compare(ctx context.Context, k Kind, q *quernv1.TransferServiceCompareRequest, next uint64) (*quernv1.TransferServiceCompareResponse, error) {
	keys := q.GetKeys()
	byShard := make([][]int, s.Shards)
	for i, key := range keys {
		shard := keyspace.Shard(key.GetKey(), uint32(s.Shards))
		byShard[shard] = append(byShard[shard], i)
	}
	failures, dryRuns := make([]error, len(keys)), make([]kind.Import, len(keys))
	err := s.eachShard(func(shard uint32) error {
		indexes := byShard[shard]
		if len(indexes) == 0 {
			return nil
		}
		stateKeys := record.NewStateKeys(len(indexes))
		for _, i := range indexes {
			stateKeys.Add(k.Name(), keys[i].GetKey())
		}
		if k.UserCode {
			for _, i := range indexes {
				stateKeys.Keys = append(stateKeys.Keys, record.AppendHeadsKey(nil, k.Name(), keys[i].GetKey()))
			}
		}
		stored := make([][]byte, 2*len(indexes)) // the states, followed by the heads
		if err := s.Records.Read(ctx, shard, stateKeys.Keys, func(n int, value []byte) { stored[n] = append([]byte{}, value...) }); err != nil {
			return err
		}
		ev := s.newEvaluator(k)
		ev.next = next
		for n, i := range indexes {
			// A dry run overwrites, so that the new state is validated even if the key already has a state.
			dryRuns[i] = kind.Import{KeyRecord: keys[i], Overwrite: true, Trial: true}
			dryRuns[i].Versioned = q.GetStatesOnly()
			dryRuns[i].Heads = stored[len(indexes)+n]
			state, err := s.wholeState(ctx, shard, k.Name(), stateKeys.Keys[n], stored[n])
			if err != nil {
				return err
			}
			if failures[i], err = s.dryRunImport(ctx, shard, ev, &dryRuns[i], record.WithoutHeader(state), stored[len(indexes)+n]); err != nil {
				return err
			}
		}
		return s.findNewKeys(ctx, shard, k, dryRuns, indexes)
	})
	if err != nil {
		return nil, err
	}
	return comparison(dryRuns, failures), nil
}

// dryRunImport runs a dry run on a key's stored state and heads. It returns the reason why the import
// would fail, or the error of a read.
func (s *Scanner) dryRunImport(ctx context.Context, shard uint32, ev *evaluator, in *kind.Import, state, heads []byte) (rejected, err error) {
	if heads != nil || in.Collections != nil {
		if rejected, err = s.compareEntries(ctx, shard, ev.kind, in, heads); rejected != nil || err != nil {
			return rejected, err
		}
		if keeper := ev.kind.Keeper(); keeper != nil && in.EntriesDiffer {
			in.Unknown = keeper.UnknownEntryField(in.GetCollections())
		}
	}
	if in.GetMore() && in.Collections != nil {
		in.Replaces(false, true)
		return nil, nil
	}
	return ev.tryImport(in, state), nil
}

// findNewKeys corrects the outcomes of the dry runs with the given indexes. A key without a state has the
// same state as a key that does not exist. It is new if the store has none of its other records.
func (s *Scanner) findNewKeys(ctx context.Context, shard uint32, k Kind, dryRuns []kind.Import, indexes []int) error {
	var (
		keys   [][]byte
		owners []*kind.Import // of the keys
	)
	for _, i := range indexes {
		in := &dryRuns[i]
		others := len(in.GetAnswers()) + len(in.GetGuards()) + len(in.GetMessages())
		if in.Outcome != quernv1.KeyOutcome_KEY_OUTCOME_SAME || !kind.IsStateless(in.KeyRecord) || others == 0 {
			continue
		}
		in.Outcome = quernv1.KeyOutcome_KEY_OUTCOME_ADDED
		keys = append(keys, record.AppendGuardKey(nil, k.Name(), in.GetKey()))
		owners = append(owners, in)
		if answers := in.GetAnswers(); len(answers) > 0 {
			keys = append(keys, append(record.AppendDedupPrefix(nil, k.Name(), in.GetKey()), answers[0].GetIdempotencyKey()...))
			owners = append(owners, in)
		}
		if len(in.GetMessages()) == 0 {
			continue
		}
		inbox := record.AppendMailPrefix(nil, k.Name(), in.GetKey())
		err := s.Records.Scan(ctx, shard, inbox, record.PrefixEnd(inbox), func(_, _ []byte) bool {
			in.Outcome = quernv1.KeyOutcome_KEY_OUTCOME_SAME
			return false
		})
		if err != nil {
			return err
		}
	}
	if len(keys) == 0 {
		return nil
	}
	return s.Records.Read(ctx, shard, keys, func(n int, _ []byte) { owners[n].Outcome = quernv1.KeyOutcome_KEY_OUTCOME_SAME })
}

// comparison builds the response from the results of the dry runs.
func comparison(dryRuns []kind.Import, failures []error) *quernv1.TransferServiceCompareResponse {
	out := &quernv1.TransferServiceCompareResponse{Outcomes: make([]quernv1.KeyOutcome, len(dryRuns))}
	for i, err := range failures {
		if dryRuns[i].Versioned {
			out.Versions = append(out.Versions, dryRuns[i].Version)
		}
		if err != nil {
			out.Failures = append(out.Failures, invoke.AddFailure(i, err))
			continue
		}
		out.Outcomes[i] = dryRuns[i].Outcome
		if out.Outcomes[i] == quernv1.KeyOutcome_KEY_OUTCOME_REPLACED {
			out.Outcomes[i] = quernv1.KeyOutcome_KEY_OUTCOME_KEPT
		}
		if unknown := dryRuns[i].Unknown; unknown != nil {
			unknown.Index = uint32(i)
			out.UnknownFields = append(out.UnknownFields, unknown)
		}
	}
	return out
}

// compareEntries compares the collections in a dry run with the stored ones, and sets
// in.HasEntries, in.EntriesDiffer and in.Filled. If more parts of the key follow, only the entries of this
// part are compared. The first result is the reason why the import would fail, and the second is
// an error from reading the store.
func (s *Scanner) compareEntries(ctx context.Context, shard uint32, k Kind, in *kind.Import, storedHeads []byte) (rejected, err error) {
	heads, rejected := record.DecodeHeads(storedHeads)
	if rejected != nil {
		return undecodable(k.Name(), in.GetKey(), rejected), nil
	}
	converted, rejected := kind.ConvertEntries(k.Kind, in.KeyRecord)
	if rejected != nil {
		return rejected, nil
	}
	imported := make([]record.Head, len(in.GetCollections()))
	for i, c := range in.GetCollections() {
		imported[i] = record.Head{Name: c.GetName(), KeyType: kind.KeyType(c.GetKeyType()), Len: c.GetLen(), Last: c.GetLast()}
		counts := kind.Tallied{Len: c.GetLen(), Last: c.GetLast(), Needed: c.GetNeeded(), Trimmed: c.GetTrimmed()}
		if counts.IsFilled() {
			in.Filled = append(in.Filled, c.GetName())
		}
	}
	in.HasEntries, in.EntriesDiffer = record.HasEntries(heads), !in.GetMore() && !record.SameCounts(heads, imported)
	for i, entries := range converted {
		if len(entries) == 0 || in.EntriesDiffer {
			continue
		}
		at := slices.IndexFunc(heads, func(h record.Head) bool { return h.Collection == imported[i].Collection })
		if at < 0 {
			in.EntriesDiffer = true
			break
		}
		keys, same := make([][]byte, len(entries)), 0
		for n, e := range entries {
			keys[n] = append(record.AppendEntryPrefix(nil, k.Name(), in.GetKey(), heads[at].Generation), e.Key...)
		}
		err := s.Records.Read(ctx, shard, keys, func(n int, value []byte) {
			if kind.SameEntry(value, entries[n].Record) {
				same++
			}
		})
		if err != nil {
			return nil, err
		}
		in.EntriesDiffer = same < len(entries)
	}
	return nil, nil
}
