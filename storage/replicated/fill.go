package replicated

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/quern-io/quern/internal/sys/wake"
)

// Timing of snapshot transfers.

const (
	// The delay after a failed transfer doubles from minFillPause to maxFillPause, because each
	// try costs the leader a checkpoint.
	minFillPause, maxFillPause = 500 * time.Millisecond, 16 * time.Second
	// durableTimeout is how long a replica may take to make a snapshot durable after receiving the
	// whole snapshot.
	durableTimeout = time.Minute
	// catchUpTime is how long the log entries after a snapshot are kept once the snapshot has been
	// delivered.
	catchUpTime = 30 * time.Second
)

// fill sends a snapshot to a replica that needs entries that the log no longer has. Each replica
// gets at most one transfer at a time.
func (t *transport) fill(m *raftpb.Message) {
	to := m.GetTo()
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ended || t.filling[to] {
		return
	}
	t.filling[to] = true
	t.running.Go(func() {
		t.log.Info("sending snapshot to replica", slog.Uint64("member", to))
		status := raft.SnapshotFinish
		err := t.sendImage(m)
		if err != nil {
			status = raft.SnapshotFailure
			t.log.Info("sending snapshot failed", slog.Uint64("member", to), slog.Any("err", err))
		}
		wake.After(t.nextFillPause(to, err), t.group.quit) // sleeping here delays the next try, because raft waits for ReportSnapshot
		t.mu.Lock()
		delete(t.filling, to)
		t.mu.Unlock()
		t.group.do(func(c *core) { c.raw.ReportSnapshot(to, status) })
	})
}

// nextFillPause returns how long to wait after a transfer to a replica ended with err.
func (t *transport) nextFillPause(member uint64, err error) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err == nil {
		delete(t.fillPause, member)
		return 0
	}
	t.fillPause[member] = min(max(2*t.fillPause[member], minFillPause), maxFillPause)
	return t.fillPause[member]
}

// sendImage sends a snapshot and waits until the replica has accepted the snapshot.
func (t *transport) sendImage(m *raftpb.Message) error {
	f, err := t.open(context.Background(), connKey{m.GetTo(), carriesImage})
	if err != nil {
		return err
	}
	defer t.close(f.conn)
	i, err := t.disk.Image()
	if err != nil {
		return err
	}
	defer func() { _ = i.Close() }()
	if err := writeImage(f, m, i); err != nil {
		return err
	}
	if err := f.conn.SetReadDeadline(time.Now().Add(durableTimeout)); err != nil {
		return err
	}
	if _, err := f.r.ReadByte(); err != nil {
		return err
	}
	release := t.disk.Hold(i.Meta().GetIndex())
	t.running.Go(func() {
		defer release()
		wake.After(catchUpTime, t.group.quit)
	})
	return nil
}

// writeImage writes the raft message m, followed by the snapshot that m announces.
func writeImage(f *frames, m *raftpb.Message, i image) error {
	// The image reflects the current state, which may be newer than the snapshot that raft asked
	// for.
	announced := &raftpb.Message{
		Type: m.Type, From: m.From, To: m.To, Term: m.Term, Snapshot: &raftpb.Snapshot{Metadata: i.Meta()},
	}
	if err := f.writeMessage(announced); err != nil {
		return err
	}
	chunk := make([]byte, chunkBytes)
	for {
		n, err := io.ReadFull(i, chunk)
		if n > 0 {
			if err := f.write(chunk[:n]); err != nil {
				return err
			}
		}
		if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			break
		} else if err != nil {
			return err
		}
	}
	if err := f.write(nil); err != nil {
		return err
	}
	return f.w.Flush()
}

// takeImage receives a snapshot, and passes the snapshot to raft once all of it has arrived.
func (t *transport) takeImage(f *frames, from uint64) error {
	m, err := f.readMessage()
	if err != nil {
		return err
	}
	if m.GetType() != raftpb.MsgSnap || m.GetFrom() != from || m.GetTo() != t.id.member {
		return errFrame
	}
	t.log.Info("receiving snapshot", slog.Uint64("member", from))
	image, err := t.disk.Receive(context.Background(), m.GetSnapshot().GetMetadata(), &content{frames: f})
	if err != nil {
		return err
	}
	if !t.group.do(func(c *core) { c.install(m, image) }) {
		return errors.Join(ErrClosed, image.Close())
	}
	_, err = f.conn.Write([]byte{1})
	return err
}
