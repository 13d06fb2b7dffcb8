package kind

import "slices"

// MethodExpire is the method of the reminder that removes the expired entries of a collection. No kind can declare
// that name, so an earlier release keeps such a reminder waiting.
//
// The reminder follows from the collection and its declaration. It is therefore not exported, has no user, and counts
// toward no limit when it is sent.
const MethodExpire = "$expire"

// ExpiryPrefix and the name of a collection form the name of its reminder.
const ExpiryPrefix = MethodExpire + ":"

// Periods is the name under which a marker lists the periods of a kind's collections, as if they were an index. Any
// release that has markers removes an index that it does not know. So a shard visits its grains again not only
// if a period has changed, but also if a program without the periods has served the shard.
const Periods = "$periods"

// Marked returns what the markers of a kind must list. The caller must not modify the slice.
func Marked(k Indexer) []Index {
	periods := k.Periods()
	if periods == "" {
		return k.Indexes()
	}
	return append(slices.Clip(k.Indexes()), Index{Name: Periods, Type: KeyType(periods)})
}

// Limited reports whether the limits on its sender's messages can refuse a message.
func (m *Message) Limited() bool { return !m.Cancel && m.Method != MethodExpire }
