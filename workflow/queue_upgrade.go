package workflow

import (
	"slices"

	"github.com/quern-io/quern/grains"
)

// JobUpgrade converts the stored requests of a queue to the type Q. Create one with [UpgradeJob].
type JobUpgrade[Q any] struct {
	request grains.ValueUpgrade[Q]
	add     grains.ValueUpgrade[Job[Q]]
	take    grains.ValueUpgrade[[]Lease[Q]]
}

// UpgradeJob is like [grains.UpgradeValue], for [Queue.UpgradeRequest].
func UpgradeJob[Old, Q any](from int, convert func(old Old) (Q, error)) JobUpgrade[Q] {
	convertJob := func(old Job[Old]) (Job[Q], error) {
		request, err := convert(old.Request)
		return withRequest(old, request), err
	}
	convertLeases := func(old []Lease[Old]) ([]Lease[Q], error) {
		leases := make([]Lease[Q], len(old))
		for i, l := range old {
			request, err := convert(l.Request)
			if err != nil {
				return nil, err
			}
			leases[i] = Lease[Q]{Token: l.Token, ID: l.ID, Group: l.Group, Attempt: l.Attempt, Request: request, Until: l.Until}
		}
		return leases, nil
	}
	return JobUpgrade[Q]{
		request: grains.UpgradeValue(from, convert),
		add:     grains.UpgradeValue(from, convertJob),
		take:    grains.UpgradeValue(from, convertLeases),
	}
}

// UpgradeRequest returns a copy of q that converts the requests of earlier types in jobs, in messages to Add, and
// in the stored replies of Take. It changes those two methods for all copies of q, so call it where q is declared,
// and keep the result.
func (q Queue[Q, A]) UpgradeRequest(upgrades ...JobUpgrade[Q]) Queue[Q, A] {
	for _, u := range upgrades {
		q.requests = q.requests.Upgrade(u.request)
		q.Add = q.Add.UpgradeRequest(u.add)
		q.Take = q.Take.UpgradeReply(u.take)
		q.addUpgrades = append(slices.Clip(q.addUpgrades), u.add)
	}
	return q
}
