package messaging

import (
	"bytes"
	"cmp"
	"maps"
	"slices"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/proof"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

const (
	// A shard stores no proof until it has seen fewMessages messages, because reading them costs less than a commit.
	fewMessages = 32
	// A proof would be too large with more than maxFailed inboxes or maxClasses classes. It then proves nothing.
	maxFailed  = 256
	maxClasses = 1024
)

// contents describes some messages. The zero value describes none.
type contents struct {
	count   int             // stops at fewMessages
	failed  map[string]bool // see proof.Mail
	classes map[proof.Class]bool
	last    proof.Class // is in classes, and spares most messages the lookup
}

// add includes a message, and reports whether a proof must change.
func (c *contents) add(grain kind.Address, msg *storev1.MessageRecord) (changed bool) {
	if c.count < fewMessages {
		c.count++
		changed = c.count == fewMessages
	}
	if class := proof.ClassOf(grain.Kind, msg); class != c.last {
		changed = c.addClass(class) || changed
	}
	if record.FailedOrRefused(msg) {
		changed = c.addFailed(inboxPrefix(grain)) || changed
	}
	return changed
}

func (c *contents) addClass(class proof.Class) (changed bool) {
	c.last = class
	return len(c.classes) <= maxClasses && insert(&c.classes, class)
}

func (c *contents) addFailed(prefix string) (changed bool) {
	return insert(&c.failed, prefix) && len(c.failed) <= maxFailed+1
}

// insert adds an element to a set, which may be nil, and reports whether it is new.
func insert[T comparable](set *map[T]bool, element T) bool {
	if (*set)[element] {
		return false
	}
	if *set == nil {
		*set = make(map[T]bool)
	}
	(*set)[element] = true
	return true
}

func inboxPrefix(grain kind.Address) string {
	return string(record.AppendMailPrefix(nil, grain.Kind, grain.Key))
}

// inventory maintains the proof.Mail of one activation. Only turns use it.
type inventory struct {
	// contents covers all messages that the activation has written. Once open is set, it also covers the
	// stored ones below the key unread, or all of them if that is nil.
	contents

	open   bool
	unread []byte
	// inherited has the elements of failed that only the previous owner has listed.
	inherited map[string]bool
	writer    proof.Writer
}

// adopt begins with the proof of the previous owner. stored says whether the shard has a record to replace.
func (v *inventory) adopt(p proof.Mail, stored bool) {
	v.open = true
	v.unread = p.Unread
	for _, class := range p.Classes {
		v.addClass(class)
	}
	for _, prefix := range p.Failed {
		if insert(&v.failed, string(prefix)) {
			insert(&v.inherited, string(prefix))
		}
	}
	if stored {
		v.count = fewMessages
	}
	v.change()
}

// advance includes the stored messages below a key, or all if it is nil.
func (v *inventory) advance(found contents, unread []byte) {
	if v.unread == nil || (unread != nil && bytes.Compare(unread, v.unread) <= 0) {
		return
	}
	v.unread = unread
	v.count = min(v.count+found.count, fewMessages)
	for class := range found.classes {
		v.addClass(class)
	}
	for prefix := range found.failed {
		v.addFailed(prefix)
	}
	v.change()
}

// resolve notes that an inbox has no failed messages in the store.
func (v *inventory) resolve(prefix string) {
	if !v.failed[prefix] {
		return
	}
	delete(v.failed, prefix)
	if len(v.failed) <= maxFailed {
		v.change()
	}
}

// resolveInherited is like resolve for the result of a survey, which a commit may have overtaken.
func (v *inventory) resolveInherited(prefix string) {
	if v.inherited[prefix] {
		v.resolve(prefix)
	}
}

func (v *inventory) change() {
	if v.open && v.count == fewMessages {
		v.writer.Change()
	}
}

// nothingProved returns the proof that covers no message.
func nothingProved() proof.Mail { return proof.Mail{Unread: []byte{record.TableMail}} }

func (v *inventory) proof() proof.Mail {
	if len(v.failed) > maxFailed || len(v.classes) > maxClasses {
		return nothingProved()
	}
	p := proof.Mail{Unread: v.unread}
	p.Classes = slices.SortedFunc(maps.Keys(v.classes), func(a, b proof.Class) int {
		return cmp.Or(cmp.Compare(a.Inbox, b.Inbox), cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Handler, b.Handler))
	})
	for _, prefix := range slices.Sorted(maps.Keys(v.failed)) {
		p.Failed = append(p.Failed, []byte(prefix))
	}
	return p
}

// Storing must be called for each message that a commit writes to an inbox.
func (t *FailedMessages) Storing(grain kind.Address, msg *storev1.MessageRecord) {
	if record.FailedOrRefused(msg) {
		delete(t.inventory.inherited, inboxPrefix(grain))
	}
	if t.inventory.add(grain, msg) {
		t.inventory.change()
	}
}

// Changed reports whether the proof needs a commit.
func (t *FailedMessages) Changed() bool { return t.inventory.writer.Due() }

// Encode adds the proof to a commit, if it has changed. It must follow the commit's calls of Storing.
func (t *FailedMessages) Encode(f *commit.Buffer) {
	if v := &t.inventory; v.writer.Unstored() {
		v.writer.Encode(f, record.MailProofKey(), t.shard.Epoch(), v.proof())
	}
}

// EpochRaised stores the proof under the shard's new epoch.
func (t *FailedMessages) EpochRaised() { t.inventory.writer.Refresh() }
