package record

import "encoding/binary"

// TableTaskQueue is the first byte of the keys in a shard's task queue.
const TableTaskQueue = 'q'

// QueuedTask is an entry of the task queue. It names the grain whose inbox holds the task.
type QueuedTask struct {
	Ticket    uint64
	Kind, Key string
}

// AppendTaskQueueKey appends the key of an entry of the task queue. The keys sort by their tickets.
func AppendTaskQueueKey(b []byte, ticket uint64) []byte {
	return binary.BigEndian.AppendUint64(append(b, TableTaskQueue), ticket)
}

// AppendTaskQueueValue appends the value of an entry of the task queue.
func AppendTaskQueueValue(b []byte, kind, key string) []byte {
	return append(appendName(b, kind), key...)
}

// ParseQueuedTask parses an entry of the task queue. It returns false if key and value are not such
// an entry.
func ParseQueuedTask(key, value []byte) (_ QueuedTask, ok bool) {
	kindName, keyName, ok := CutName(value)
	if !ok || len(key) != 1+8 || key[0] != TableTaskQueue {
		return QueuedTask{}, false
	}
	return QueuedTask{binary.BigEndian.Uint64(key[1:]), string(kindName), string(keyName)}, true
}
