package kind

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// ImportedEntry is an imported entry in its stored form.
type ImportedEntry struct{ Key, Record []byte }

// ConvertEntries converts the entries of an imported record into the form in which k stores them.
// The result has one slice for each of the record's collections. ConvertEntries runs the user's
// code. Any error is a *failure.Error.
func ConvertEntries(k Kind, r *quernv1.KeyRecord) ([][]ImportedEntry, error) {
	var declared []Collection
	keeper, ok := k.(Keeper)
	if ok {
		declared = keeper.Collections()
	}
	converted := make([][]ImportedEntry, len(r.GetCollections()))
	for i, c := range r.GetCollections() {
		of := collectionOf(c)
		switch at := slices.IndexFunc(declared, func(d Collection) bool { return d.Name == of.Name }); {
		case at < 0:
			return nil, failure.New(failure.InvalidField, "the kind %s does not keep the collection %.100q", k.Name(), of.Name)
		case declared[at] != of:
			return nil, failure.New(failure.InvalidField, "%s is imported as %s, but the kind declares %s", of.Name, of.describe(), declared[at].describe())
		}
		converted[i] = make([]ImportedEntry, len(c.GetEntries()))
		for n, e := range c.GetEntries() {
			var err error
			if converted[i][n], err = convertEntry(keeper, of, e); err != nil {
				reason, text := failure.InvalidField, err.Error()
				if f, ok := errors.AsType[*failure.Error](err); ok {
					reason, text = f.Reason, f.Message
				}
				return nil, failure.Wrap(err, reason, "entry %.100s of %s: %s", e.GetKey(), of.Name, text)
			}
		}
	}
	return converted, nil
}

func collectionOf(c *quernv1.KeyCollection) Collection {
	return Collection{Name: c.GetName(), KeyType: KeyType(c.GetKeyType())}
}

func (c Collection) describe() string {
	if c.KeyType == "" {
		return "a feed"
	}
	return fmt.Sprintf("a table with the key type %.100q", c.KeyType)
}

func convertEntry(k Keeper, of Collection, e *quernv1.KeyEntry) (ImportedEntry, error) {
	key, err := of.KeyType.FromJSON([]byte(e.GetKey()))
	if err != nil {
		return ImportedEntry{}, err
	}
	if err := k.CheckEntryKey(of.Name, key); err != nil {
		return ImportedEntry{}, err
	}
	if e.GetAtMs() < 0 || e.GetAtMs() > MaxDue || (e.GetAtMs() != 0 && of.KeyType != "") {
		return ImportedEntry{}, fmt.Errorf("the time %d is invalid for an entry of %s", e.GetAtMs(), of.describe())
	}
	imported := Entry{Version: e.GetVersion(), Type: e.GetType(), Time: e.GetAtMs(), Value: e.GetValue()}
	stored, err := k.EntryFromJSON(of.Name, imported)
	if err != nil {
		return ImportedEntry{}, err
	}
	if len(stored.Value) > MaxEntryValue {
		return ImportedEntry{}, failure.New(failure.Limit, "the value is too large: %d bytes, limit %d", len(stored.Value), MaxEntryValue)
	}
	return ImportedEntry{key, stored.Append(nil)}, nil
}

// Tally counts the entries of one imported grain, which may arrive in many parts, and checks their
// order. Because the keys of each collection must ascend, a Tally needs no memory per entry.
type Tally struct{ Collections []*Tallied }

// Tallied is what a [Tally] knows about one collection.
type Tallied struct {
	Collection

	// Len is the number of entries. In a feed, only the entries after the last gap count.
	Len uint64
	// Last is the highest sequence number that a feed has issued.
	Last uint64
	// Needed and Trimmed are as in quernv1.KeyCollection. Len includes the trimmed entries.
	Needed, Trimmed uint64

	key []byte // of the latest entry
	gap uint64 // the first sequence number that is missing, or 0
}

// IsFilled reports whether the collection has entries other than those that a feed keeps only for its subscribers.
func (c *Tallied) IsFilled() bool { return c.Len > 0 && (c.Needed == 0 || c.Trimmed < c.Last) }

// maxTallied limits the number of collections of an imported grain.
const maxTallied = 1024

// Declare returns the tally of a collection, and creates it if necessary.
func (t *Tally) Declare(c *quernv1.KeyCollection) (*Tallied, error) {
	of := collectionOf(c)
	at := slices.IndexFunc(t.Collections, func(one *Tallied) bool { return one.Name == of.Name })
	switch {
	case of.Name == "":
		return nil, errors.New("a collection has no name")
	case of.KeyType != "" && c.GetLast() != 0:
		return nil, fmt.Errorf("%.100q has both a key type and a last sequence number", of.Name)
	case c.GetLast() > math.MaxInt64:
		return nil, fmt.Errorf("the last sequence number of %.100q is too high: %d, limit %d", of.Name, c.GetLast(), int64(math.MaxInt64))
	case c.GetNeeded() > c.GetLast()+1 || c.GetTrimmed() > c.GetLast() || (of.KeyType != "" && c.GetNeeded() != 0):
		return nil, fmt.Errorf("the members needed (%d) and trimmed (%d) of %.100q do not fit a feed whose last sequence number is %d", c.GetNeeded(), c.GetTrimmed(), of.Name, c.GetLast())
	case at < 0 && len(t.Collections) == maxTallied:
		return nil, fmt.Errorf("too many collections: limit %d", maxTallied)
	case at < 0:
		at, t.Collections = len(t.Collections), append(t.Collections, &Tallied{Collection: of, Last: c.GetLast(), Needed: c.GetNeeded(), Trimmed: c.GetTrimmed()})
	}
	one := t.Collections[at]
	if one.Collection != of || one.Last != c.GetLast() || one.Needed != c.GetNeeded() || one.Trimmed != c.GetTrimmed() {
		return nil, fmt.Errorf("the parts of %.100q differ in their key type or last sequence number", of.Name)
	}
	return one, nil
}

// Add counts the entry with the given encoded key.
func (c *Tallied) Add(key []byte) error {
	if c.Len > 0 && bytes.Compare(key, c.key) <= 0 {
		this, _ := c.KeyType.ToJSON(key)
		previous, _ := c.KeyType.ToJSON(c.key)
		return fmt.Errorf("entry %.100s of %s follows entry %.100s, but the keys must be in ascending order", this, c.Name, previous)
	}
	if c.KeyType == "" {
		seq, _, _ := CutKeyUint(key)
		if seq == 0 || seq > c.Last {
			return fmt.Errorf("entry %d of %s is not between 1 and its last sequence number, %d", seq, c.Name, c.Last)
		}
		c.expect(seq)
	}
	c.key = key
	c.Len++
	return nil
}

// expect notes a gap if a feed's entries so far do not end just before seq.
func (c *Tallied) expect(seq uint64) {
	if previous, _, _ := CutKeyUint(c.key); c.Len > 0 && previous+1 != seq {
		c.Len, c.gap = 0, cmp.Or(c.gap, previous+1)
	}
}

// Finish ends the tally. A feed may have gaps only if the grain changed during its export. In that
// case, the entries before the gap were trimmed while the export was running.
func (t *Tally) Finish(changed bool) error {
	for _, c := range t.Collections {
		if c.KeyType != "" {
			continue
		}
		c.expect(c.Last + 1)
		if c.gap != 0 && !changed {
			return fmt.Errorf("entry %d of %s is missing, but a feed must have no gaps between its first entry and its last sequence number (%d)", c.gap, c.Name, c.Last)
		}
	}
	return nil
}

// HasUploadedValue reports whether the value of r's only entry was sent ahead of r.
func HasUploadedValue(r *quernv1.KeyRecord) bool {
	c := r.GetCollections()
	return len(c) == 1 && len(c[0].GetEntries()) == 1 && c[0].GetEntries()[0].GetUploaded()
}

// WithUpload returns a record that combines the key and the collections of r with data, which was
// uploaded before r. If [HasUploadedValue] is true for r, the data becomes the value of the only
// entry. Otherwise it becomes the state.
func WithUpload(r *quernv1.KeyRecord, data []byte) *quernv1.KeyRecord {
	whole := &quernv1.KeyRecord{Key: r.GetKey(), Collections: r.GetCollections(), ExpectedVersion: r.GetExpectedVersion()}
	if !HasUploadedValue(r) {
		whole.State = data
		return whole
	}
	c := proto.CloneOf(r.GetCollections()[0])
	c.Entries[0].Value, c.Entries[0].Uploaded = data, false
	whole.Collections, whole.More = []*quernv1.KeyCollection{c}, true
	return whole
}
