package grains

import (
	"bytes"

	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/packed"
)

// repeatEntries is the kind.Entries of a repeat in a test world. It records the changes of tables, so that they
// can be compared and undone. It does not carry out those of feeds, which cannot be undone.
type repeatEntries struct {
	kind.Entries

	access      *access // of the repeat
	tables      []*repeatTable
	changedFeed string
}

// Table implements kind.Entries.
func (e *repeatEntries) Table(c *kind.Collection) (kind.Table, error) {
	for _, table := range e.tables {
		if table.name == c.Name {
			return table, nil
		}
	}
	opened, err := e.Entries.Table(c)
	if err != nil {
		return nil, err
	}
	table := &repeatTable{Table: opened, name: c.Name, originalLen: opened.Len(), original: make(map[string][]byte)}
	e.tables = append(e.tables, table)
	return table, nil
}

// Feed implements kind.Entries.
func (e *repeatEntries) Feed(c *kind.Collection) (kind.Feed, error) {
	opened, err := e.Entries.Feed(c)
	return repeatFeed{Feed: opened, name: c.Name, of: e}, err
}

// Clear implements kind.Entries for a table.
func (e *repeatEntries) Clear(c *kind.Collection) {
	table, err := e.Table(c)
	e.access.check(err)
	for table.Len() > 0 {
		key, _, _, err := table.Seek(nil, kind.AtOrAbove)
		e.access.check(err)
		e.access.check(table.Delete(key))
	}
}

// undo restores the tables, and returns the name of a collection that the repeat has changed, or "". An error fails
// the given access.
func (e *repeatEntries) undo(a *access, ignoreAdded bool) (changed string) {
	changed = e.changedFeed
	for _, table := range e.tables {
		for key, original := range table.original {
			record, _, err := table.Get([]byte(key))
			if !a.check(err) || bytes.Equal(record, original) {
				continue
			}
			if original == nil {
				a.check(table.Table.Delete([]byte(key)))
			} else {
				a.check(table.Table.Put([]byte(key), original))
			}
			if (original != nil || !ignoreAdded) && !sameValue(record, original) {
				changed = table.name
			}
		}
	}
	return changed
}

// sameValue reports whether two records exist, and differ at most in how an Any was packed.
func sameValue(a, b []byte) bool {
	if len(a) == 0 || len(b) == 0 {
		return false
	}
	first, errFirst := kind.ParseEntry(a)
	second, errSecond := kind.ParseEntry(b)
	return errFirst == nil && errSecond == nil && first.Version == second.Version && packed.Equal(first.Value, second.Value)
}

type repeatTable struct {
	kind.Table

	name        string
	originalLen uint64
	// original has the record that each written key had before the repeat, or nil if it had none.
	original map[string][]byte
}

// save returns the current record of a key that is about to be written.
func (t *repeatTable) save(key []byte) ([]byte, error) {
	record, exists, err := t.Get(key)
	if !exists {
		record = nil
	}
	if _, saved := t.original[string(key)]; !saved && err == nil {
		t.original[string(key)] = record
	}
	return record, err
}

// Put implements kind.Table. An equal record does not count toward the turn's limit again.
func (t *repeatTable) Put(key, record []byte) error {
	current, err := t.save(key)
	if err != nil || bytes.Equal(current, record) {
		return err
	}
	return t.Table.Put(key, record)
}

// Delete implements kind.Table.
func (t *repeatTable) Delete(key []byte) error {
	if _, err := t.save(key); err != nil {
		return err
	}
	return t.Table.Delete(key)
}

type repeatFeed struct {
	kind.Feed

	name string
	of   *repeatEntries
}

// Append implements kind.Feed.
func (f repeatFeed) Append([]byte) (seq uint64, err error) {
	f.of.changedFeed = f.name
	return f.Last() + 1, nil
}

// Trim implements kind.Feed.
func (f repeatFeed) Trim(keep uint64) {
	if keep < f.Len() {
		f.of.changedFeed = f.name
	}
}
