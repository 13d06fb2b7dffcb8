package backup_test

import (
	"encoding/binary"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/quern-io/quern/storage/embedded/backup"
)

// scanBackup returns the sum of the values in one shard of a backup, whose keys begin with a prefix.
func (r *rig) scanBackup(b *backup.Backup, prefix string) (sum uint64, err error) {
	records, err := b.Open(r.Context())
	if err != nil {
		return 0, err
	}
	err = records.Scan(r.Context(), 1, []byte(prefix), []byte(prefix+"\xff"), func(_, value []byte) bool {
		sum += binary.BigEndian.Uint64(value)
		return true
	})
	return sum, errors.Join(err, records.Close())
}

// TestOpen reads a backup in a bucket, without downloading it, and tells damage from a broken connection.
func TestOpen(t *testing.T) {
	t.Parallel()
	r, b := newRig(t), &bucket{objects: objects{}}
	const keys = 1000
	r.put(1, 0, keys, 1000)
	r.settle()
	r.put(2, 0, 5, 0)
	made, name, _ := r.upload(b)
	r.put(3, 0, keys, 0)
	if sum, err := r.scanBackup(made, "key-"); sum != keys+5 || err != nil {
		t.Errorf("the sum is %d, %v", sum, err)
	}
	b.fetched = 0
	if sum, err := r.scanBackup(made, "key-00000"); sum != 15 || err != nil || b.fetched > made.Bytes/4 {
		t.Errorf("the sum of ten keys is %d, %v, after fetching %d of %d bytes", sum, err, b.fetched, made.Bytes)
	}

	b.before = func(_, key string) error {
		if strings.HasSuffix(key, ".sst") {
			return errors.New("the connection broke")
		}
		return nil
	}
	if _, err := r.scanBackup(made, "key-"); err == nil || backup.IsDamage(err) {
		t.Errorf("a broken connection: %v", err)
	}
	b.before = nil
	tables := slices.DeleteFunc(b.objects.listedIn(name+".manifest"), func(key string) bool { return !strings.HasSuffix(key, ".sst") })
	for _, table := range tables {
		for at := 0; at < len(b.objects[table])/2; at += 1000 {
			b.objects[table][at] ^= 1
		}
	}
	if _, err := r.scanBackup(made, "key-"); !backup.IsDamage(err) {
		t.Errorf("flipped bits: %v", err)
	}
	for _, table := range tables {
		delete(b.objects, table)
	}
	if _, err := r.scanBackup(made, "key-"); !backup.IsDamage(err) {
		t.Errorf("missing tables: %v", err)
	}
}
