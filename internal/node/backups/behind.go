package backups

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/quern-io/quern/internal/sys/atomicfile"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A node that starts while its target is down cannot ask the target how far the log has been shipped. So
// while the continuous backup is behind, a file in the data directory says since when. A node without that
// file asks the other nodes.

const (
	// behindFile holds a time in the form of RFC 3339.
	behindFile = "backup.behind"
	// behindEvery is how often the file is brought up to date, and usualLag is the lag that needs no file.
	behindEvery, usualLag = time.Second, 2 * time.Second
)

// recallLag tells the shipper the time in the file, and returns that time. It is zero if the file has none.
func (s *Service) recallLag(ctx context.Context) time.Time {
	since, err := s.readBehind()
	if err != nil {
		if !errors.Is(err, fs.ErrNotExist) {
			s.cfg.Logger.WarnContext(ctx, "the earlier lag of the continuous backup is unknown", slog.Any("err", err))
		}
		return time.Time{}
	}
	s.continuous.Behind(since)
	return since
}

// recordLag keeps the file up to date until ctx is done, given the time that is in it. It needs a goroutine of
// its own, because the shipper's may hang with the target.
func (s *Service) recordLag(ctx context.Context, recorded time.Time) {
	tick := time.NewTicker(behindEvery)
	defer tick.Stop()
	ask := s.cfg.Clustered && recorded.IsZero()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		since, known := s.continuous.Restorable()
		if known && time.Since(since) <= usualLag {
			since = time.Time{}
		}
		if !since.Equal(recorded) && s.writeBehind(since) == nil { // the store reports a disk that fails
			recorded = since
		}
		if ask && !known {
			ask = !s.adoptLag(ctx)
		}
	}
}

// adoptLag tells the shipper the lag of the other nodes, and reports whether any of them has one.
func (s *Service) adoptLag(ctx context.Context) bool {
	others := slices.DeleteFunc(s.cfg.Nodes(ctx), func(n *quernv1.ClusterNode) bool { return n.GetNode() == s.cfg.Node })
	seconds, ok := Lag(others)
	if ok {
		s.continuous.Behind(time.Now().Add(-time.Duration(seconds * float64(time.Second))))
	}
	return ok
}

func (s *Service) readBehind() (time.Time, error) {
	f, err := s.cfg.FS.Open(s.cfg.FS.PathJoin(s.cfg.DataDir, behindFile))
	if err != nil {
		return time.Time{}, err
	}
	defer f.Close()
	text, err := io.ReadAll(f)
	if err != nil {
		return time.Time{}, err
	}
	return time.Parse(time.RFC3339Nano, strings.TrimSpace(string(text)))
}

// writeBehind replaces the file, or deletes it if the time is zero.
func (s *Service) writeBehind(since time.Time) error {
	fsys := s.cfg.FS
	path := fsys.PathJoin(s.cfg.DataDir, behindFile)
	if since.IsZero() {
		return fsys.RemoveAll(path)
	}
	return atomicfile.Write(fsys, path, path+".new", strings.NewReader(since.UTC().Format(time.RFC3339Nano)+"\n"))
}
