package kind

import (
	"crypto/sha256"
	"encoding/base32"
	"encoding/binary"
	"errors"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
)

// MaxDue is the latest time of a message, in Unix milliseconds: the end of the year 9999, after
// which RFC 3339 cannot express a time.
const MaxDue = 253_402_300_799_999

// Message is a call that a grain's turn sends to a grain: a command that nobody waits for.
type Message struct {
	// Kind, Key and Method say whose turn it is to cause.
	Kind, Key, Method string
	// Request is as that of a GrainCommand; or Value has it, with Size bytes.
	Request []byte
	Value   Value
	Size    int
	// Due is when it leaves, in Unix milliseconds by the shard's clock; 0 is with the turn.
	// A message with a time waits in its sender's mailbox, even if that time has passed.
	Due int64
	// Name, unless empty, replaces the waiting message with a time that has the same name.
	Name string
	// Cancel says that nothing is sent. The waiting messages of that name are removed or, if
	// Name is empty, all that have a time.
	Cancel bool
}

// Identity tells a turn from all others: what its repeats have in common.
type Identity struct {
	// Of is the call's session or idempotency key, or where its message comes from;
	// empty for a call that is not repeated.
	Of     string
	Number uint64
	// Grain says that other grains may have the same.
	Grain bool
}

// ID names the turn to other systems, in 26 letters and digits. It is the same for all its
// repeats, and no other turn in any cluster has it.
func (i Identity) ID(cluster [16]byte, kind, key string) string {
	if !i.Grain {
		kind, key = "", ""
	}
	b := cluster[:]
	for _, part := range []string{kind, key, i.Of} {
		b = append(binary.AppendUvarint(b, uint64(len(part))), part...)
	}
	digest := sha256.Sum256(binary.AppendUvarint(b, i.Number))
	return strings.ToLower(base32.StdEncoding.WithPadding(base32.NoPadding).EncodeToString(digest[:16]))
}

// Returned is what a turn is told of a message of its grain's that was refused.
type Returned struct {
	// To is the key of the grain that has refused the message. Its kind and its method are
	// those of the turn's command, and so is the request.
	To   string
	Name string
	// Kinds are all names of the receiver's kind, which may have been renamed since the message
	// was sent. It is empty if this node does not serve the kind.
	Kinds []string
	// Identity is that of the turns that the message had there.
	Identity Identity
	Why      *failure.Error
}

// ErrMail is what Apply returns for a command about the grain's messages, which the runtime
// answers.
var ErrMail = errors.New("kind: a command about the grain's messages")

// Describer is a Kind that shows requests as JSON.
type Describer interface {
	Kind
	// Describe returns nil where the request does not decode. It may be called concurrently.
	Describe(command proto.Message) []byte
}

// Value is a request that need not be encoded within a process. It does not change, and may
// be used concurrently.
type Value interface {
	// Encode returns it as a GrainCommand has it.
	Encode() ([]byte, error)
	// Open returns the messages for one turn of the grain with this key.
	Open(key string) Opened
}

// Opened has the messages of a turn.
type Opened interface {
	Request() proto.Message
	Reply() proto.Message
	// Close is called once nobody uses them any more.
	Close()
}
