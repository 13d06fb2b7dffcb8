package contents

import (
	"slices"
	"sync"
)

const (
	// maxUploads and maxUploadBytes limit the number and total size of a node's unfinished
	// uploads. If either limit is exceeded, the oldest uploads are dropped, so abandoned uploads
	// do not accumulate.
	maxUploads     = 16
	maxUploadBytes = 64 << 20
	// maxUploadID is the maximum length of an upload ID in bytes.
	maxUploadID = 128
)

// uploads reassembles states that are too large for a single CompareKeys request.
type uploads struct {
	mu  sync.Mutex
	all []upload // oldest first
}

type upload struct {
	id    string
	state []byte
}

// add stores a chunk at the given offset, and returns the state up to the end of that chunk. add
// returns nil if an earlier chunk is missing. The upload is kept only if more chunks follow.
func (u *uploads) add(id string, offset int, chunk []byte, more bool) []byte {
	u.mu.Lock()
	defer u.mu.Unlock()
	var state []byte
	if at := slices.IndexFunc(u.all, func(one upload) bool { return one.id == id }); at >= 0 {
		state = u.all[at].state
		u.all = slices.Delete(u.all, at, at+1)
	}
	if offset > len(state) {
		return nil
	}
	state = append(state[:offset], chunk...) // a chunk that is sent again overwrites the earlier copy
	if more {
		u.all = append(u.all, upload{id, state})
	}
	for len(u.all) > maxUploads || u.size() > maxUploadBytes {
		u.all = slices.Delete(u.all, 0, 1)
	}
	return state
}

func (u *uploads) size() (bytes int) {
	for _, one := range u.all {
		bytes += len(one.state)
	}
	return bytes
}
