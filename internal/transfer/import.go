package transfer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/transfer/keyfile"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Counts holds the numbers of keys of an import by outcome.
type Counts struct {
	Added    int `json:"added"`
	Replaced int `json:"replaced"`
	Same     int `json:"same"`
	Kept     int `json:"kept"`
	// InUse counts the locks that have holders or waiters.
	InUse   int `json:"in_use"`
	Expired int `json:"expired"`
	// FirstKept names the first few keys that exist with different contents.
	FirstKept []string `json:"-"`
}

// Total returns the number of all keys.
func (n *Counts) Total() int { return n.Added + n.Replaced + n.Same + n.Kept + n.InUse + n.Expired }

// add counts the outcomes of a batch.
func (n *Counts) add(b *importBatch, outcomes []quernv1.KeyOutcome) {
	for at, o := range outcomes {
		switch o {
		case quernv1.KeyOutcome_KEY_OUTCOME_ADDED:
			n.Added++
		case quernv1.KeyOutcome_KEY_OUTCOME_REPLACED:
			n.Replaced++
		case quernv1.KeyOutcome_KEY_OUTCOME_SAME:
			n.Same++
		case quernv1.KeyOutcome_KEY_OUTCOME_EXPIRED:
			n.Expired++
		case quernv1.KeyOutcome_KEY_OUTCOME_KEPT:
			if b.kind == handles.KindLock {
				n.InUse++
				continue
			}
			n.Kept++
			if len(n.FirstKept) < 3 {
				n.FirstKept = append(n.FirstKept, b.kind+" "+strconv.Quote(b.keys[at].GetKey()))
			}
		case quernv1.KeyOutcome_KEY_OUTCOME_UNSPECIFIED: // the import of this key failed
		}
	}
}

// Target is the cluster that receives an import.
type Target interface {
	handles.Invoker
	CompareKeys(ctx context.Context, in *quernv1.TransferServiceCompareRequest) (*quernv1.TransferServiceCompareResponse, error)
	PauseGrains(ctx context.Context) error
	Shards() uint32
}

// Permission lets an import accept something that it would otherwise refuse.
type Permission struct {
	Given bool
	Name  string // a refusal tells the user to use this name
}

// Importer imports one file. The caller sets the exported fields, none of which may be nil, and then
// calls Compare and Write, once each. The callbacks run on the caller's goroutine.
type Importer struct {
	Target
	File   *os.File // read several times, so it cannot be a pipe
	Filter Filter

	Overwrite     Permission // to replace keys that have different contents
	Truncated     Permission // to import the keys of an incomplete file
	UnknownFields Permission // to import data whose fields look misspelled
	Changed       Permission // to import grains that changed during their export
	RepeatedWork  Permission // to import messages and unsent entries that the target may have delivered
	// StatesOnly leaves out messages, stored results, guards and locks. The import then neither pauses
	// the grains nor raises epochs.
	StatesOnly Permission
	// FutureEpoch accepts a file whose epoch is far ahead of the clock.
	FutureEpoch bool

	Progress Progress
	Warn     func(message string)
	Paused   func() // called when Write has paused message delivery, which it does not resume

	declared, read int        // the number of keys that the file says it has, and the number that were read
	pending        chan error // receives the result of the running batch; nil if there is none
	head           keyfile.Header
	keepEpochs     bool   // the import brings no version or fencing token that the store has not issued
	targetStore    []byte // the ID of the target's store, once learnStore has asked for it
	order          keyOrder
	found, written Counts
	stateless      int     // the number of keys that Compare found new, although they have no state
	unknown        warning // about states and entries that have a member that their kind lacks
	unchecked      warning // about states and entries that the node could not compare
	// kindsKnown lists the selected kinds that have been found in the file, or reported as absent.
	kindsKnown []string
	// number is the position in the file of the key that is being read, starting at 1. lastWhole is
	// the number of the last key whose lines Compare found complete.
	number, lastWhole int
	// present is indexed by key number, and marks the grains whose collections the store already
	// has. A turn cannot compare collections, so Write relies on the result of Compare.
	present []bool
	// hasLarge is set once a key has had collections or several lines. One such key may take most
	// of the time, so progress is then shown in bytes instead of keys.
	hasLarge bool
}

const (
	// batchKeys and batchBytes limit the size of a request.
	batchKeys  = 10_000
	batchBytes = 512 << 10
	// chunkBytes is the size limit for one chunk of a record. The limit leaves room in a request for
	// the request's other fields.
	chunkBytes = 1<<20 - 1<<10
	// maxKeysInFlight and maxBytesInFlight limit the total size of concurrent requests.
	maxKeysInFlight  = 32 << 10
	maxBytesInFlight = 8 << 20
)

// importBatch holds keys of one kind, with their line numbers.
type importBatch struct {
	head  keyfile.Header // the header as read so far
	kind  string
	keys  []*quernv1.KeyRecord
	lines []int
	bytes int
	// During Compare, numbers holds the keys' positions in the file, and entriesDiffer is set if
	// the batch's only key had pieces that differ from the store.
	numbers       []int
	entriesDiffer bool
}

func (b *importBatch) add(line int, record *quernv1.KeyRecord) {
	b.keys, b.lines = append(b.keys, record), append(b.lines, line)
	b.bytes += len(record.GetKey()) + sizeOf(record) + 16
}

// sizeOf estimates the number of bytes that a record takes in a request.
func sizeOf(record *quernv1.KeyRecord) int {
	if record.Answers == nil && record.Guards == nil && record.Messages == nil && record.Collections == nil {
		return len(record.GetState())
	}
	return proto.Size(record)
}

func (b *importBatch) full() bool { return len(b.keys) == batchKeys || b.bytes >= batchBytes }

// failures returns the first failure of a batch as an error that includes the line number, or nil.
func (b *importBatch) failures(all []*quernv1.AddManyFailure) error {
	if len(all) == 0 {
		return nil
	}
	reason, _ := failure.ParseReason(all[0].GetReason())
	return b.lineError(all[0].GetIndex(), reason, all[0].GetMessage())
}

// lineError returns an error for the key at the given index. The error includes the key's line
// number.
func (b *importBatch) lineError(index uint32, reason failure.Reason, message string) error {
	return &keyfile.LineError{Line: b.lines[index], Err: failure.New(reason, "%s %.512q: %s", b.kind, b.keys[index].GetKey(), message)}
}

// each reads the file from the start and calls take for every key that matches the filter. If a key
// is split, each first calls piece for the key's entries and stored results; see splitter.
func (i *Importer) each(ctx context.Context, what string, piece, take visit) error {
	lines := splitter{piece: piece, key: take}
	i.head = keyfile.Header{}
	if _, err := i.File.Seek(0, io.SeekStart); err != nil {
		return err
	}
	info, err := i.File.Stat()
	if err != nil {
		return err
	}
	file, err := keyfile.NewReader(i.File)
	if err != nil {
		return err
	}
	var room []quernv1.KeyRecord
	together := 256 // the number of records that are allocated at once
	for {
		if len(room) == 0 {
			room = make([]quernv1.KeyRecord, together)
		}
		record := &room[0]
		kind, line, err := file.Read(record)
		switch {
		case errors.Is(err, io.EOF), i.Truncated.Given && errors.Is(err, keyfile.ErrCut):
			i.head = file.Header
			i.declared, i.read = file.Told, file.Keys
			i.reportAbsentKinds()
			return nil
		case errors.Is(err, keyfile.ErrCut):
			return fmt.Errorf("%w; use %s to import it up to that point", err, i.Truncated.Name)
		case err != nil:
			return err
		}
		large := record.Collections != nil || record.GetMore()
		i.hasLarge = i.hasLarge || large
		if large || file.Keys%batchKeys == 0 {
			i.showProgress(what, file.Keys, info.Size())
			if ctx.Err() != nil {
				return ctx.Err()
			}
		}
		if slices.Contains(i.Filter.Kinds, kind) && !slices.Contains(i.kindsKnown, kind) {
			i.kindsKnown = append(i.kindsKnown, kind)
		}
		if !i.Filter.includes(kind, record.GetKey()) || i.skips(kind) {
			record.Reset()
			continue
		}
		if i.StatesOnly.Given {
			if err := keepState(kind, record); err != nil {
				return &keyfile.LineError{Line: line, Err: err}
			}
		}
		room = room[1:]
		i.head, i.number = file.Header, file.Keys
		if large { // such records are large, and would keep each other in memory
			room, together = nil, 1
		}
		if err := lines.add(kind, line, record); err != nil {
			return err
		}
	}
}

// reportAbsentKinds warns once of each selected kind that the file lacks, because its name may be misspelled.
func (i *Importer) reportAbsentKinds() {
	for _, kind := range i.Filter.Kinds {
		if !slices.Contains(i.kindsKnown, kind) {
			i.Warn(fmt.Sprintf("the file has no keys of the kind %q", kind))
			i.kindsKnown = append(i.kindsKnown, kind)
		}
	}
}

// showProgress shows how much of the file has been read. The argument size is the file's size.
func (i *Importer) showProgress(what string, keys int, size int64) {
	at, _ := i.File.Seek(0, io.SeekCurrent)
	if i.hasLarge {
		i.Progress(what, at, size, "B")
		return
	}
	i.Progress(what, int64(keys), int64(float64(keys)*float64(size)/float64(max(at, 1))), "keys")
}

// startAsync waits for the previous background call to finish. If that call succeeded, startAsync
// runs the given function in the background.
func (i *Importer) startAsync(do func() error) error {
	if err := i.awaitAsync(); err != nil {
		return err
	}
	i.pending = make(chan error, 1)
	go func(end chan<- error) { end <- do() }(i.pending)
	return nil
}

func (i *Importer) awaitAsync() (err error) {
	if i.pending != nil {
		err = <-i.pending
		i.pending = nil
	}
	return err
}
