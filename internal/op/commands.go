package op

import (
	"slices"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/callinfo"
)

// Commands is a batch of independent operations on keys of one shard.
type Commands struct {
	// Origin names the shard. The code that runs the batch sets the other fields of Origin.
	Origin handles.Origin
	// Session assigns sequence numbers to the writes, unless Session.Number is 0. The first write
	// gets Session.Number, and later writes get consecutive numbers.
	Session handles.Session
	// Memo caches the shard's lookup of the session; see handles.Memo. Memo may be nil.
	Memo *handles.Memo
	// Deadline is the time by which the commands must have had their turns. Zero means no
	// deadline.
	Deadline time.Time
	// Methods holds either one method for all requests or one method per request.
	Methods []*handles.Method
	// Requests are the encoded request messages. They remain valid until the batch completes.
	Requests [][]byte
	// Hops is the number of nodes that have forwarded the batch.
	Hops uint32
	// Info holds the caller and the metadata of all commands. It may be nil.
	Info *callinfo.Info

	// Replies receives one entry per request, enclosed by wire.BeginReply and wire.End. An entry
	// is either the encoded reply or empty.
	Replies []byte
	// Failed lists the commands that failed, ordered by index.
	Failed []CommandFailure
	// Left lists the indexes of deferred commands in ascending order. A deferred command was not
	// run, because it must wait for something or needs handling that only single operations get.
	// The caller must submit each deferred command as a single operation.
	Left []uint32
	// MaybeApplied is true if the deferred commands, which the field Left lists, may have been
	// applied after all.
	MaybeApplied bool
	// Done is called when a submitted batch completes. If Done receives an error, the error
	// applies to all writes that were run, and the replies must be ignored.
	Done Completer
}

// CommandFailure is the error of one command. Place is the command's index in its batch.
type CommandFailure struct {
	Place int
	Err   *failure.Error
}

// Method returns the method of the command at the given index.
func (c *Commands) Method(index int) *handles.Method {
	if len(c.Methods) == 1 {
		return c.Methods[0]
	}
	return c.Methods[index]
}

// Numbered reports whether the writes have sequence numbers. If the writes have sequence numbers
// but the batch has no session, none of the writes may be run.
func (c *Commands) Numbered() bool { return c.Session.Number != 0 }

// Fail records that the command at the given index has failed, replacing any earlier result.
func (c *Commands) Fail(index int, why *failure.Error) {
	at, failed := slices.BinarySearchFunc(c.Failed, index, func(f CommandFailure, index int) int { return f.Place - index })
	if !failed {
		c.Failed = slices.Insert(c.Failed, at, CommandFailure{Place: index})
	}
	c.Failed[at].Err = why
}

// LeaveAll defers every command, so that each is submitted as a single operation. The batch then
// has no replies.
func (c *Commands) LeaveAll() {
	c.Failed, c.Left = c.Failed[:0], c.Left[:0]
	for index := range c.Requests {
		c.Left = append(c.Left, uint32(index))
	}
}

// CommandSubmitter runs batches of commands.
type CommandSubmitter interface {
	// SubmitCommands starts a batch. c.Done is called as described for [Submitter.Submit], and c
	// belongs to the engine until c.Done is called.
	SubmitCommands(c *Commands)
	// Runner returns a CommandRunner for use by one goroutine, or nil if commands can never
	// complete on the calling goroutine.
	Runner() CommandRunner
}

// CommandRunner runs batches to completion on the calling goroutine. A CommandRunner is not safe
// for concurrent use.
type CommandRunner interface {
	// Begin must be called before a series of batches that run without a pause. The clock is read
	// only once for the whole series.
	Begin()
	// Run runs a batch and appends the replies to c.Replies. Run does not call c.Done. If the
	// shard is busy, Run does nothing and returns false. An error from Run has the same meaning as
	// an error passed to c.Done.
	Run(c *Commands) (done bool, err error)
	// Proven reports whether this node is certain to have owned the shards of all batches that
	// were run since the previous call to Proven. Call Proven before sending the replies to those
	// batches. If Proven returns false, none of the replies may be sent: another node may already
	// have owned the shards, and the outcome of the commands is unknown.
	Proven() bool
}
