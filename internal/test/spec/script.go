package spec

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// A Script is the request of a handler or a task, which performs all actions in order. If one of them is a
// failure, the handler then fails. Otherwise it says "not now" or refuses if one of them has asked for that, or else replies
// with what it has seen. A script must not change once it is in use.
type Script struct {
	// ID tells requests apart. No two scripts of a program have the same one.
	ID      int
	Actions []Action `json:",omitempty"`
	// Resumable makes all tasks that one grain starts with this script one piece of work, which stays unfinished.
	Resumable bool `json:",omitempty"`
	// Locked makes a slow handler or a task that is not resumable take a lock of its own, and guard its writes with it.
	Locked bool `json:",omitempty"`
}

// Has reports whether one of the script's own actions has the given operation.
func (s *Script) Has(op Op) bool {
	return slices.ContainsFunc(s.Actions, func(a Action) bool { return a.Op == op })
}

// An Op is something that a handler can do. The comments name the fields of [Action] that it uses.
type Op string

// Every handler can perform these operations. A task has no grain to look at, and can only refuse and fail.
const (
	Look    Op = "look"    // see a [View] of the grain
	Get     Op = "get"     // see the table's row with the key N
	Who     Op = "who"     // see the caller and the time
	Require Op = "require" // refuse if the state's number is below N
	Refuse  Op = "refuse"  // refuse
	PutOff  Op = "putOff"  // refuse with a delay of [Delay] if the time is before the hour N
	Fail    Op = "fail"    // return an error if the time is before the hour N
	Panic   Op = "panic"   // panic if the time is before the hour N
)

// Delay is the delay of the operation [PutOff]. It ends with the next jump of the clock, and not before.
const Delay = time.Hour / 2

// Only write handlers can perform these operations.
const (
	Add         Op = "add"         // add N to the state's number
	Note        Op = "note"        // append all that the handler has seen to the state's notes
	Reset       Op = "reset"       // set the state to its zero value
	Put         Op = "put"         // store Value in the table's row with the key N
	Remove      Op = "remove"      // delete the row with the key N
	RemoveRange Op = "range"       // delete the rows from the key N up to the key Value, and see their number
	RemoveFirst Op = "first"       // delete the first N rows whose keys are below Value, and see their number
	Clear       Op = "clear"       // delete all rows
	Measure     Op = "measure"     // add the hour that is N hours from now to the readings, a table whose keys are times
	Append      Op = "append"      // append Value to the feed
	Trim        Op = "trim"        // keep the newest N entries of the feed
	Subscribe   Op = "subscribe"   // subscribe the grain To to the feed
	Unsubscribe Op = "unsubscribe" // end that subscription
	Send        Op = "send"        // send Script to the Method of the grain To, with Name, After, Every and User
	Start       Op = "start"       // start Script as a task, with Name, After, Attempts and User
	Cancel      Op = "cancel"      // cancel the message, reminder or task with the Name
	Expire      Op = "expire"      // let the grain expire in N hours, or never if N is negative
	Delete      Op = "delete"      // delete the grain, and cancel all that it has scheduled
	DeleteIdle  Op = "deleteIdle"  // the same, but fail if that would cancel a task or a message to another grain
	Purge       Op = "purge"       // purge the grain
)

// Only slow handlers and tasks can perform these operations, which must come before all others.
const (
	Invoke Op = "invoke" // make the Call, and see its reply
	Afresh Op = "afresh" // the same, but again in each run
)

// An Action is an operation with its arguments.
type Action struct {
	Op     Op
	N      int     `json:",omitempty"`
	Value  int     `json:",omitempty"`
	To     string  `json:",omitempty"`
	Method Method  `json:",omitempty"`
	Script *Script `json:",omitempty"`
	Call   *Call   `json:",omitempty"`

	// These fields are the options of the same names. Times are in hours. A message with a Name must have
	// After or Every.
	Name     string `json:",omitempty"`
	After    *int   `json:",omitempty"`
	Every    int    `json:",omitempty"`
	Attempts int    `json:",omitempty"`
	// User, unless it is empty, is the user of the option OnBehalfOf.
	User string `json:",omitempty"`
}

// A Method says how the handler that performs a script is bound.
type Method string

// The methods of a grain.
const (
	Read     Method = "Read"
	Write    Method = "Write"
	Internal Method = "Internal" // a write that only grains may use
	Slow     Method = "Slow"     // a write with a slow handler
	Waiting  Method = "Waiting"  // a write that waits for some seconds before it refuses
)

// A Call is a call of one method, or a transaction.
type Call struct {
	// Home is the key of a transaction. If it is empty, the call has exactly one step, which may be slow.
	Home  string `json:",omitempty"`
	Steps []Step
	// Only the calls of clients have an IdempotencyKey or a User.
	IdempotencyKey string `json:",omitempty"`
	User           string `json:",omitempty"`
	// Alone is set if a client's transaction meets no other call, no hold and no fault. Only then are its verdicts
	// certain, because a refused transaction skips a grain that is taken, and may ask the others at different times.
	Alone bool `json:"-"`
}

// A Step is the call of a method on the grain with the key To.
type Step struct {
	To     string
	Method Method
	Script *Script
}

// Writes reports whether the call uses a write method.
func (c *Call) Writes() bool {
	return slices.ContainsFunc(c.Steps, func(s Step) bool { return s.Method != Read })
}

// A Reply is the outcome of a call or a task: what its handlers have seen, or one of the errors below.
type Reply string

// The errors have the names of their reasons.
const (
	Refused      Reply = "REFUSED"
	Failed       Reply = "HANDLER_FAILED"
	Denied       Reply = "DENIED"
	Purged       Reply = "PURGED"
	IDReused     Reply = "ID_REUSED"
	InvalidField Reply = "INVALID_FIELD"
	StateTooNew  Reply = "STATE_TOO_NEW"
	// NotNow is a refusal that has the delay [Delay].
	NotNow Reply = "REFUSED for now"
	// Replayed is the failure of a task that says that its retries get the replay of a refusal.
	Replayed Reply = "HANDLER_FAILED after a replay"
)

// The verdict of a step is one of these, or the step's own error.
const (
	Allowed Reply = "passed"
	NotRun  Reply = "not run"
)

// NotNowWith returns the reply of a transaction that runs alone and is refused for now, given the verdicts of its steps.
func NotNowWith(verdicts []Reply) Reply { return Reply(fmt.Sprintf("%s %q", NotNow, verdicts)) }

// Saw returns the reply of a handler that has seen the given things.
func Saw(seen []string) Reply { return Reply("(" + strings.Join(seen, ", ") + ")") }

// SoleHolder is what a run sees of its lock if no earlier run of its job can still use that lock.
const SoleHolder = "sole holder"

// Poison is the value of a feed's entry that every subscriber refuses.
const Poison = 9

// State is the state of a grain.
type State struct {
	Number int
	Notes  []string
}

func (s State) String() string { return fmt.Sprintf("%d %q", s.Number, s.Notes) }

// An Entry is an entry of a feed.
type Entry struct{ Seq, Hour, Value int }

func (e Entry) String() string { return fmt.Sprintf("#%d=%d@%dh", e.Seq, e.Value, e.Hour) }

// Passed is the expiry of a grain whose turn has set a time that had already come.
const Passed = -1

// A View is all that a handler can see of its grain, except for the text of the notes.
type View struct {
	Number, Notes int
	Rows          [][2]int // keys and values, in the order of the keys
	RowCount      int
	Entries       []Entry
	EntryCount    int
	Last          int
	Subscribers   []string // sorted
	Readings      []int    // sorted hours
	Expires       int      // an hour, 0 for never, or [Passed]
}

func (v View) String() string {
	return fmt.Sprintf("number %d notes %d table %d%v feed %d%v last %d subscribers %v readings %v expires %d",
		v.Number, v.Notes, v.RowCount, v.Rows, v.EntryCount, v.Entries, v.Last, v.Subscribers, v.Readings, v.Expires)
}

// A Caller is the grain that has made a call or sent a message, if any, and the user on whose behalf it acts.
type Caller struct{ Key, User string }

// SawCaller returns what the operation [Who] sees.
func SawCaller(c Caller, now, due int) string {
	return fmt.Sprintf("from %s/%s at %dh due %dh", c.Key, c.User, now, due)
}

// SawRow returns what the operation [Get] sees.
func SawRow(value int, exists bool) string { return fmt.Sprint("row ", value, exists) }

// SawRemoved returns what the operations [RemoveRange] and [RemoveFirst] see.
func SawRemoved(rows int) string { return fmt.Sprint("removed ", rows) }

// NoteEntry returns the note that a subscriber makes of an entry.
func NoteEntry(publisher string, e Entry) string { return fmt.Sprint("entry ", publisher, e) }

// NoteRefusal returns the note that a grain makes if a recipient has refused its message or its entry.
func NoteRefusal(recipient string) string { return "refused by " + recipient }

// NoteResult returns the note that a grain makes of the result of its task.
func NoteResult(name string, r Reply) string { return fmt.Sprintf("task %s: %s", name, r) }
