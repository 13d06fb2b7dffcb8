package clustertest

import (
	"context"
	"errors"
	"time"
)

// diskUse says how a request depends on the disk of Consul's leader.
type diskUse uint8

const (
	consistent diskUse = iota // a read, which waits for the sync in progress
	logged                    // a write, which waits for the next sync too
	inMemory
)

// disk is the disk of Consul's leader. The FakeConsul's mutex guards it.
type disk struct {
	syncTime time.Duration
	// current is the sync in progress, and next is the one that follows it. Both may be nil.
	current, next *diskSync
}

// A diskSync makes a batch of writes durable.
type diskSync struct {
	writes []func()
	done   chan struct{}
}

// SlowWrites makes each write take the given time, as a slow disk at Consul's leader does. Zero ends that.
// The writes that arrive during a sync share the next one, and are applied even if their callers have given up.
// Reads wait for the sync in progress. Renewals of checks and sessions are not affected.
func (fc *FakeConsul) SlowWrites(syncTime time.Duration) {
	fc.mu.Lock()
	defer fc.mu.Unlock()
	fc.disk.syncTime = syncTime
}

// execute carries out a request as soon as the disk allows. The caller must hold mu, which is released while
// the request waits.
func (fc *FakeConsul) execute(ctx context.Context, use diskUse, carryOut func()) error {
	d := &fc.disk
	if use == logged && (d.syncTime > 0 || d.current != nil) {
		applied := false
		if d.next == nil {
			d.next = &diskSync{done: make(chan struct{})}
		}
		batch := d.next
		batch.writes = append(batch.writes, func() {
			carryOut()
			applied = true
		})
		fc.startSync()
		if err := fc.await(ctx, batch); err != nil || applied {
			return err
		}
		return errors.New("connection reset")
	}
	if use == consistent && d.current != nil {
		if err := fc.await(ctx, d.current); err != nil {
			return err
		}
	}
	fc.advance(time.Now())
	carryOut()
	return nil
}

func (fc *FakeConsul) await(ctx context.Context, batch *diskSync) error {
	fc.mu.Unlock()
	defer fc.mu.Lock()
	return wait(ctx, batch.done)
}

// startSync starts the next sync, if there is one and the disk is idle. The caller must hold mu.
func (fc *FakeConsul) startSync() {
	d := &fc.disk
	if d.current != nil || d.next == nil {
		return
	}
	d.current, d.next = d.next, nil
	time.AfterFunc(d.syncTime, func() {
		fc.mu.Lock()
		defer fc.mu.Unlock()
		if !fc.down {
			fc.advance(time.Now())
			for _, write := range d.current.writes {
				write()
			}
		}
		close(d.current.done)
		d.current = nil
		fc.startSync()
	})
}
