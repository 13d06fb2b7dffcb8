package stream

import (
	"bytes"
	"math/rand/v2"
	"testing"
)

// TestBuffersThatGrowKeepTheirContents lets several buffers grow in turn, through all sizes.
func TestBuffersThatGrowKeepTheirContents(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))
	var buffers [3][]byte
	for range 300 {
		i, more := random.IntN(len(buffers)), random.IntN(1<<random.IntN(22))
		old := buffers[i]
		b := grow(old, more)
		if size := len(old) + more; len(b) != len(old) || cap(b) < size || (cap(b) != cap(old) && cap(b) > 2*size+16) {
			t.Fatalf("a buffer of %d bytes has %d of %d after growing by %d", len(old), len(b), cap(b), more)
		}
		buffers[i] = append(b, bytes.Repeat([]byte{byte(i + 1)}, more)...)
		if random.IntN(8) == 0 {
			share(buffers[i])
			buffers[i] = nil
		}
		for i, b := range buffers {
			if bytes.Count(b, []byte{byte(i + 1)}) != len(b) {
				t.Fatalf("buffer %d has the bytes of another", i)
			}
		}
	}
}

func TestAFrameHasItsSectionsInOrder(t *testing.T) {
	t.Parallel()
	var out outgoing
	var spare []byte
	for _, want := range []string{"r", "rl", "osrl", "l", "sr", "o", "rr"} {
		sections := map[rune]*[]byte{'o': &out.origins, 's': &out.sessions, 'r': &out.replies, 'l': &out.last}
		for _, name := range want {
			*sections[name] = append(*sections[name], byte(name))
		}
		replies := out.replies
		frame := out.take(spare)
		if out.len() != 0 {
			t.Errorf("%d bytes remain after the frame %q", out.len(), want)
		}
		if want[0] == 'r' && &frame[0] != &replies[0] {
			t.Errorf("the replies of the frame %q have been copied", want)
		}
		out.replies = append(out.replies, 'x')[:0] // a reply arrives while the frame is being sent
		if string(frame) != want {
			t.Errorf("the frame is %q, want %q", frame, want)
		}
		spare = frame
	}
}

func TestLargeRepliesStayInTheirBuffers(t *testing.T) {
	t.Parallel()
	const size, replies = 40 << 10, 50
	s := new(stream)
	for range replies {
		s.seal(size)
		if len(s.sealed) > 0 && cap(s.out.replies)-len(s.out.replies) < size {
			t.Fatalf("frame %d must grow", len(s.sealed))
		}
		s.out.replies = grow(s.out.replies, size)[:len(s.out.replies)+size]
	}
	if s.buffered() != size*replies || len(s.sealed) != replies/(frameReplies/size) {
		t.Errorf("%d sealed frames and the next one have %d bytes", len(s.sealed), s.buffered())
	}
	for _, frame := range s.sealed {
		if cap(frame) != frameReplies {
			t.Errorf("a frame has the capacity %d, want %d", cap(frame), frameReplies)
		}
	}
}
