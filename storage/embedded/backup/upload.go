package backup

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"
)

const (
	// reusedManifests is the number of recent manifests in which an upload looks for its tables,
	// in addition to the manifest of the newest finished backup.
	reusedManifests = 16
	// withdrawTimeout limits the cleanup after a failed upload.
	withdrawTimeout = 2 * time.Second
)

// uploader writes one backup to a bucket. See doc.go for the reasons behind the order of its steps.
type uploader struct {
	*writer

	name string
	// had holds the tables that the bucket already contains.
	had map[table]storedObject
	// relied holds the names of the manifests from which the backup has taken tables.
	relied  []string
	entries []entry
	// worked counts the bytes of new files twice, when they are hashed and when they are uploaded.
	// fresh is the size of the new files.
	worked, fresh int64
}

// storedObject is a file in a bucket, and the name of a backup whose manifest lists it.
type storedObject struct {
	entry

	listedBy string
}

func writeBucket(ctx context.Context, common *writer) (*Backup, error) {
	u := &uploader{writer: common, had: make(map[table]storedObject)}
	if err := u.findPrevious(ctx); err != nil {
		return nil, err
	}
	u.name = u.header.MadeAt.Format(nameForm) + "-" + strings.ToLower(rand.Text()[:tagLength])
	err := u.withSnapshot(ctx, func() error {
		if err := u.plan(ctx); err != nil {
			return err
		}
		if err := u.announce(ctx); err != nil {
			return u.withdraw(ctx, err)
		}
		if err := u.upload(ctx); err != nil {
			return u.withdraw(ctx, err)
		}
		return nil
	})
	if err == nil {
		err = u.finish(ctx)
	}
	if err != nil {
		return nil, err
	}
	return newBackup(u.FS, u.Bucket, urlOf(u.Bucket, u.name), &list{header: u.header, entries: u.entries, whole: true}), nil
}

// findPrevious records the tables that recent backups and interrupted uploads have stored.
func (u *uploader) findPrevious(ctx context.Context) error {
	c, err := readCatalog(ctx, u.Bucket)
	if err != nil || len(c.names) == 0 {
		return err
	}
	if err := u.checkOwner(ctx, c); err != nil {
		return err
	}
	u.follow(c.names[len(c.names)-1])
	sizes, err := listFiles(ctx, u.Bucket)
	if err != nil {
		return err
	}
	finished := c.finished()
	for i, name := range c.names {
		if i < len(c.names)-reusedManifests && (len(finished) == 0 || name != finished[len(finished)-1]) {
			continue
		}
		l, err := getList(ctx, u.Bucket, name)
		if errors.Is(err, ErrNone) || errors.Is(err, ErrDamaged) || (err != nil && c.archived[name]) {
			continue
		}
		if err != nil {
			return err
		}
		for _, e := range l.entries {
			// An unfinished upload vouches only for its own objects, because it may not have passed
			// the check in announce.
			if l.Cluster == u.header.Cluster && e.isTable() && e.storedIn(sizes) && (c.done[name] || e.In == name) {
				u.had[e.table()] = storedObject{e, name}
			}
		}
	}
	return nil
}

// checkOwner returns ErrOther if the bucket belongs to another store. The bucket belongs to the
// store of the newest finished backup. Until a backup has finished, every upload is a claim.
func (u *uploader) checkOwner(ctx context.Context, c catalog) error {
	names := c.finished()
	if len(names) == 0 {
		names = c.names
	}
	for _, name := range slices.Backward(names) {
		l, err := getList(ctx, u.Bucket, name)
		if errors.Is(err, ErrNone) || errors.Is(err, ErrDamaged) || (err != nil && c.archived[name]) {
			continue
		}
		if err == nil {
			err = u.admit(&l.header, u.Bucket.String(), urlOf(u.Bucket, name+ManifestSuffix))
		}
		if err != nil || c.done[name] {
			return err
		}
	}
	return nil
}

// plan decides which object holds each file of the snapshot, and computes the checksums of the new
// files.
func (u *uploader) plan(ctx context.Context) (err error) {
	if u.entries, err = u.findFiles(); err != nil {
		return err
	}
	for i, e := range u.entries {
		p, reuse := u.had[e.table()]
		if reuse {
			archived, err := u.Bucket.Archived(ctx, p.key())
			if err != nil {
				return fmt.Errorf("backup: %w", err)
			}
			reuse = !archived
		}
		if reuse {
			u.entries[i], u.relied = p.entry, append(u.relied, p.listedBy)
		} else {
			u.entries[i].In = u.name
			u.fresh += e.Bytes
		}
	}
	u.rested = time.Now()
	for i, e := range u.entries {
		if e.In != u.name {
			continue
		}
		if err := u.check(ctx, e); err != nil {
			return err
		}
		sum, err := transfer(ctx, u.FS, u.at(u.snapshot.Dir, e.Name), "", func(n int64) {
			u.advance(n)
			u.rest(ctx)
		})
		if err != nil {
			return fmt.Errorf("backup: %w", err)
		}
		u.entries[i].Sum = sumText(sum)
	}
	return nil
}

func (u *uploader) advance(n int64) {
	u.worked += n
	u.Progress(Progress{u.worked / 2, u.fresh})
}

// announce stores the manifest, which protects the backup's objects from Prune. It then checks
// that the objects of earlier backups were still protected at that time.
func (u *uploader) announce(ctx context.Context) error {
	var text bytes.Buffer
	manifest := listWriter{to: &text, sum: xxhash.New()}
	err := manifest.add(u.header)
	for _, e := range u.entries {
		err = errors.Join(err, manifest.add(e))
	}
	if err := errors.Join(err, manifest.end()); err != nil {
		return err
	}
	if err := u.Bucket.Put(ctx, u.name+ManifestSuffix, bytes.NewReader(text.Bytes()), int64(text.Len())); err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	c, err := readCatalog(ctx, u.Bucket)
	if err != nil {
		return err
	}
	for _, name := range u.relied {
		if !c.has(name) {
			return u.errOvertaken(name + ManifestSuffix)
		}
	}
	return u.checkOwner(ctx, c)
}

func (u *uploader) errOvertaken(key string) error {
	return fmt.Errorf("backup: %s was deleted during the upload, probably because another node finished a backup: try again", urlOf(u.Bucket, key))
}

// upload stores the new files. The tables come first, because only they can be reused if the
// upload fails.
func (u *uploader) upload(ctx context.Context) error {
	for _, tables := range []bool{true, false} {
		for _, e := range u.entries {
			if e.In != u.name || e.isTable() != tables {
				continue
			}
			f, err := u.FS.Open(u.at(u.snapshot.Dir, e.Name))
			if err == nil {
				err = errors.Join(u.Bucket.Put(ctx, e.key(), f, e.Bytes), f.Close())
			}
			if err != nil {
				return fmt.Errorf("backup: %w", err)
			}
			u.added += e.Bytes
			u.advance(e.Bytes)
		}
	}
	return nil
}

// withdraw deletes the manifest of a failed upload that has stored nothing, so that repeated
// failures do not fill the bucket. It returns the cause of the failure.
func (u *uploader) withdraw(ctx context.Context, cause error) error {
	if u.added == 0 {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), withdrawTimeout)
		defer cancel()
		_ = u.Bucket.Delete(ctx, u.name+ManifestSuffix) // if this fails, Prune deletes the manifest later
	}
	return cause
}

// finish checks that the bucket holds the whole backup, and marks the backup as finished.
func (u *uploader) finish(ctx context.Context) error {
	sizes, err := listFiles(ctx, u.Bucket)
	if err != nil {
		return err
	}
	c, err := readCatalog(ctx, u.Bucket)
	if err != nil {
		return err
	}
	if !c.has(u.name) {
		return u.errOvertaken(u.name + ManifestSuffix)
	}
	for _, e := range u.entries {
		if !e.storedIn(sizes) {
			return fmt.Errorf("backup: %s is missing or has the wrong size after the upload, or is archived: check that no lifecycle rule deletes objects, or archives new ones", urlOf(u.Bucket, e.key()))
		}
	}
	mark := strings.NewReader(time.Now().UTC().Format(time.RFC3339) + "\n")
	if err := u.Bucket.Put(ctx, u.name+doneSuffix, mark, mark.Size()); err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	return nil
}
