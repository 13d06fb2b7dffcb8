package sim_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/admin"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/paging"
	"github.com/quern-io/quern/internal/transfer/keyfile"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// reshard moves all keys to a new cluster with another number of shards, following the steps in
// docs/reference/moving.md. It sends the same requests as quern export and quern import do for small keys.
func (o *operator) reshard(l *load) bool {
	w := o.world
	if !l.pauseUnderLoad() {
		return false
	}
	for _, m := range w.members() { // End the running tasks.
		m.last().terminate()
		m.start()
		if !w.eventually("the paused cluster is healthy after a restart", o.healthy) {
			return false
		}
	}
	var old export
	quiet := w.transfer("two exports are equal", func(ctx context.Context) (err error) {
		if old, err = exportKeys(ctx, l.clients[0]); err != nil {
			return err
		}
		return old.compare(ctx, l.clients[0])
	})
	if !quiet {
		return false
	}

	w.log.Info("the operator starts a new cluster", "shards", w.newShards, "keys", len(old.lines), "messages", old.messages)
	if old.messages > 0 {
		w.take(exportedMessages)
	}
	o.wipe()
	w.shards = w.newShards
	w.servers = newServers(w)
	for _, m := range w.members() {
		m.start()
	}
	if !w.eventually("the new cluster is healthy", o.healthy) {
		return false
	}
	l.reconnect()
	return !w.failed() &&
		w.transfer("the keys are imported", func(ctx context.Context) error { return old.load(ctx, l.clients[0]) }) &&
		w.transfer("the new cluster has the same keys", func(ctx context.Context) error { return old.compare(ctx, l.clients[0]) }) &&
		w.eventually("the imported grains are resumed", admin.Of(l.clients[0]).ResumeGrains)
}

// transfer is like eventually for a step that reads or writes all keys, and so needs a longer timeout.
func (w *world) transfer(what string, step func(context.Context) error) bool {
	return w.eventually(what, func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*progressBound) // an export of 256 distant shards takes two minutes
		defer cancel()
		return step(ctx)
	})
}

// pauseUnderLoad pauses the grains while clients make them send messages, and then stops the clients.
// It continues the workloads of the last round, whose checks therefore still apply.
func (l *load) pauseUnderLoad() bool {
	w := l.world
	l.stopping.Store(false)
	for _, use := range l.workloads {
		switch use.(type) {
		case *payments:
			l.employ(use, 8)
		case *reminders, *tasks, *lockedTasks, *slowHandlers, *subscriptions, *transactions, *workflows:
			l.employ(use, 1)
		}
	}
	pass(2 * time.Second)
	if !w.eventually("the grains are paused", admin.Of(l.clients[0]).PauseGrains) {
		return false
	}
	pass(w.thinkTime)
	l.stopping.Store(true)
	if poll(operatorPatience, 250*time.Millisecond, l.finished) == nil {
		return true
	}
	// A worker is retrying a call for which a backlog of messages has to shrink.
	return w.eventually("the grains are resumed", admin.Of(l.clients[0]).ResumeGrains) &&
		w.eventually("the workers have finished", l.finished) &&
		w.eventually("the grains are paused", admin.Of(l.clients[0]).PauseGrains)
}

// An export holds all keys of a cluster.
type export struct {
	head     keyfile.Header
	lines    map[[2]string][]byte // by kind and key
	messages int                  // not counting reminders and tasks
}

func exportKeys(ctx context.Context, c *client.Client) (export, error) {
	e := export{head: keyfile.Header{Time: time.Now()}, lines: make(map[[2]string][]byte)}
	pages := paging.Pages(ctx, func(ctx context.Context, after string) (*quernv1.TransferServiceExportResponse, string, error) {
		page, err := admin.Of(c).ExportKeys(ctx, &quernv1.TransferServiceExportRequest{After: after, Parts: true})
		return page, page.GetNext(), err
	})
	for page, err := range pages {
		if err != nil {
			return e, err
		}
		e.head.Epoch = max(e.head.Epoch, page.GetEpoch())
		for _, r := range page.GetKeys() {
			if r.GetMore() {
				return e, fmt.Errorf("%s is too large for one request", r.GetKey())
			}
			for _, m := range r.GetMessages() {
				if m.GetDueAtMs() == 0 {
					e.messages++
				}
			}
			if e.lines[[2]string{page.GetKind(), r.GetKey()}], err = keyfile.AppendKey(nil, page.GetKind(), r); err != nil {
				return e, err
			}
		}
	}
	return e, nil
}

// fallingField matches the fields that may become lower: one of feeds, and the rest of a lease. See docs/reference/moving.md.
var fallingField = regexp.MustCompile(`"(needed|ttl_ms)":\d+`)

// compare succeeds if a cluster has exactly the keys of the export.
func (e export) compare(ctx context.Context, c *client.Client) error {
	now, err := exportKeys(ctx, c)
	if err != nil {
		return err
	}
	for _, key := range slices.AppendSeq(slices.Collect(maps.Keys(e.lines)), maps.Keys(now.lines)) {
		if key[0] == handles.KindLock && strings.HasPrefix(key[1], pressPrefix) { // its short lease may expire at any time
			continue
		}
		if key[0] == visaKindName { // so may these grains
			continue
		}
		if !bytes.Equal(fallingField.ReplaceAll(e.lines[key], nil), fallingField.ReplaceAll(now.lines[key], nil)) {
			return fmt.Errorf("%v was %s and is %s", key, e.lines[key], now.lines[key])
		}
	}
	return nil
}

// load imports the keys into a cluster.
func (e export) load(ctx context.Context, c *client.Client) error {
	if err := admin.Of(c).PauseGrains(ctx); err != nil {
		return err
	}
	request := func(of, key string, records ...*quernv1.KeyRecord) *handles.Operation {
		q := &quernv1.TransferServiceImportRequest{Key: key, Kind: of, Keys: records, Epoch: e.head.Epoch, AtMs: e.head.Time.UnixMilli()}
		return &handles.Operation{Method: invoke.ImportKeys, Key: key, Request: q, Reply: new(quernv1.TransferServiceImportResponse)}
	}
	var raises, writes []*handles.Operation
	for _, key := range keyOfEachShard(c.Shards(), 0) {
		raises = append(raises, request(handles.KindLock, key))
	}
	text := append(keyfile.AppendHeader(nil, e.head), bytes.Join(slices.Collect(maps.Values(e.lines)), nil)...)
	file, err := keyfile.NewReader(bytes.NewReader(keyfile.AppendEnd(text, e.head, len(e.lines))))
	for err == nil {
		var of string
		r := new(quernv1.KeyRecord)
		if of, _, err = file.Read(r); err == nil {
			if r.Collections != nil {
				r.State = slices.Concat([]byte(kind.EntriesMark), r.GetState())
			}
			writes = append(writes, request(of, r.GetKey(), r))
		}
	}
	if !errors.Is(err, io.EOF) {
		return err
	}
	for _, ops := range [][]*handles.Operation{raises, writes} {
		invoke.All(ctx, c, ops)
		for _, op := range ops {
			if reply, _ := op.Reply.(*quernv1.TransferServiceImportResponse); op.Err != nil || len(reply.GetFailures()) > 0 {
				return errors.Join(fmt.Errorf("%s is not imported: %v", op.Key, reply.GetFailures()), op.Err)
			}
		}
	}
	return nil
}
