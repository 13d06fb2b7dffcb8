package actors

import (
	"time"

	"github.com/quern-io/quern/storage"
)

// useNewForms reports whether the caller may write a form of data that this release adds. It is the only switch for
// such forms; see docs/adr/0037-features.md. It does not block, and any goroutine may call it.
//
// A member of a cluster may once its node has upgraded the store. A single node always may, and its next commit upgrades
// the store first. That ends the way back to the previous release, so ask only when a new form is about to be written.
func (r *Runtime) useNewForms() bool {
	switch {
	case storage.IsUpgraded(r.store):
		return true
	case r.cfg.Carrier != nil:
		return false
	}
	r.lanes.RequireUpgrade()
	return true
}

// mayStoreParcels is like useNewForms for the records of outboxes. They only save time, so a single node keeps the way back
// for as long as it does for routes.
func (r *Runtime) mayStoreParcels() bool {
	if storage.IsUpgraded(r.store) {
		return true
	}
	last := r.notUpgraded.Load()
	return last != nil && time.Since(*last) >= r.cfg.Dedup.Retention && r.useNewForms()
}

// fencesAllWrites reports whether every node checks the attempt of a task's write that has no idempotency key. Release 0.10.0
// does not.
func (r *Runtime) fencesAllWrites() bool { return r.cfg.Carrier == nil || storage.IsUpgraded(r.store) }

// runner returns the TaskRecord.runner of an attempt that begins now, which must not be changed. It is nil unless any
// next owner of a shard can adopt attempts. Release 0.10.0 cannot.
func (r *Runtime) runner() []byte {
	if r.cfg.Runners == nil || !storage.IsUpgraded(r.store) {
		return nil
	}
	return r.cfg.Incarnation[:]
}

// noteVersion records the time if the store is not upgraded.
func (r *Runtime) noteVersion() {
	if !storage.IsUpgraded(r.store) {
		r.notUpgraded.Store(new(time.Now()))
	}
}

// routeTerms implements kind.Shard.RouteTerms. Routes number their writes while 0.10.0 can get a repeat, and for as long
// afterwards as that release's results last. A single node keeps the way back for one retention after its start. Delete this
// part and noteVersion with writekeys.Numbering.
func (r *Runtime) routeTerms() (retention time.Duration, numbered bool) {
	if r.cfg.Carrier != nil {
		r.noteVersion()
	}
	retention = r.cfg.Dedup.Retention
	last := r.notUpgraded.Load()
	return retention, last != nil && (time.Since(*last) < retention || !r.useNewForms())
}
