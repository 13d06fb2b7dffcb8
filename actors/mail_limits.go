package actors

import (
	"cmp"
	"time"
)

// MailLimits holds the limits for messages between grains. A simulation lowers the limits, so that
// full delivery batches, backlogs and late retries become common. A zero field selects the default.
type MailLimits struct {
	// Parcel is the maximum number of messages in a delivery batch to another shard. The default
	// is 1,000.
	Parcel int
	// Backlog is the number of messages that may wait for a failing handler. Further messages are
	// returned to their senders. The default is 1,000.
	Backlog int
	// FirstRetry is the delay after the first failure of a message's handler. The delay doubles
	// with each further failure, up to five minutes, and jitter shortens the delay by up to half.
	// The default is one second.
	FirstRetry time.Duration
	// Chain is the length at which a chain of messages is reported as a runaway. In a chain, each
	// message is sent without a delay by the handler of the previous message. The default is
	// 10,000.
	Chain int
	// Window is the number of a feed's entries that may be on their way to one subscriber. The default
	// is 256.
	Window int
	// Lag is the number of entries by which a subscriber may fall behind before its subscription ends.
	// The default is 1,000,000.
	Lag int
	// Entries is the number of messages of subscriptions that may wait in one inbox. Beyond that
	// number, an entry whose handler keeps failing ends its subscription. The default is 100,000.
	Entries int
}

func (l MailLimits) withDefaults() MailLimits {
	return MailLimits{
		cmp.Or(l.Parcel, 1000), cmp.Or(l.Backlog, 1000), cmp.Or(l.FirstRetry, time.Second), cmp.Or(l.Chain, 10_000),
		cmp.Or(l.Window, defaultWindow), cmp.Or(l.Lag, defaultLag), cmp.Or(l.Entries, defaultEntries),
	}
}
