package scan

import (
	"context"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Compare reports the outcome that importing keys into the kind k would have, without changing
// anything. The argument "next" is the lowest version or fencing token that such an import would
// reject.
func (s *Scanner) Compare(ctx context.Context, k Kind, keys []*quernv1.KeyRecord, next uint64) (*quernv1.TransferServiceCompareResponse, error) {
	byShard := make([][]int, s.Shards)
	for i, key := range keys {
		shard := keyspace.Shard(key.GetKey(), uint32(s.Shards))
		byShard[shard] = append(byShard[shard], i)
	}
	failures, trials := make([]error, len(keys)), make([]kind.Import, len(keys))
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
			// A trial overwrites, so that the new state is validated even if the key already has a state.
			trials[i] = kind.Import{KeyRecord: keys[i], Overwrite: true, Trial: true}
			var err error
			if failures[i], err = s.try(ctx, shard, ev, &trials[i], record.WithoutEnvelope(stored[n]), stored[len(indexes)+n]); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return comparison(trials, failures), nil
}

// try runs a trial import on a key's stored state and heads. It returns the reason why the import
// would fail, or the error of a read.
func (s *Scanner) try(ctx context.Context, shard uint32, ev *evaluator, in *kind.Import, state, heads []byte) (rejected, err error) {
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

// comparison builds the response from the results of the trial imports.
func comparison(trials []kind.Import, failures []error) *quernv1.TransferServiceCompareResponse {
	out := &quernv1.TransferServiceCompareResponse{Outcomes: make([]quernv1.KeyOutcome, len(trials))}
	for i, err := range failures {
		if err != nil {
			out.Failures = append(out.Failures, handles.AddFailure(i, err))
			continue
		}
		out.Outcomes[i] = trials[i].Outcome
		if out.Outcomes[i] == quernv1.KeyOutcome_KEY_OUTCOME_REPLACED {
			out.Outcomes[i] = quernv1.KeyOutcome_KEY_OUTCOME_KEPT
		}
		if unknown := trials[i].Unknown; unknown != nil {
			unknown.Index = uint32(i)
			out.UnknownFields = append(out.UnknownFields, unknown)
		}
	}
	return out
}
