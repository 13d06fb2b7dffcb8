package listen

import "testing"

func TestInflowCountsEarlyBytes(t *testing.T) {
	t.Parallel()
	const upload, small = 1 << 20, 100
	// The events precede the Await of a call. Another call shares its connection.
	for _, row := range []struct {
		events []string
		counts bool
	}{
		{[]string{"begins", "upload"}, true},
		{[]string{"upload", "begins"}, true},
		{[]string{"begins", "other begins", "other waits", "upload", "other receives"}, true},
		{[]string{"other begins", "other waits", "upload", "other receives", "begins"}, true},
		{[]string{"other begins", "other waits", "upload", "other receives all", "begins"}, false},
		{[]string{"other begins", "other waits", "other receives", "upload", "headers", "begins"}, false},
		{[]string{"other begins", "upload", "other ends", "headers", "begins"}, false},
	} {
		for _, used := range []int64{0, 7 * upload} {
			m := NewMemory(8 * upload)
			f := &Inflow{memory: m, maxMessage: 2 * upload, use: Call}
			call, other := make(chan struct{}), make(chan struct{})
			events := map[string]func(){
				"headers":            func() { _ = f.arrived(small) },
				"upload":             func() { _ = f.arrived(upload) },
				"begins":             func() { f.Expect(call) },
				"other begins":       func() { f.Expect(other) },
				"other waits":        func() { _ = f.Await(Call, other, nil) },
				"other receives":     func() { _ = f.Received(small, nil) },
				"other receives all": func() { _ = f.Received(upload, nil) },
				"other ends":         func() { close(other) },
			}
			for _, name := range row.events {
				events[name]()
			}
			_ = m.Take(Always, used)
			refused := f.Await(Call, call, nil) != nil
			counted := m.Used()-used > upload/2
			if refused != (row.counts && used > 0) || counted != (row.counts && used == 0) {
				t.Errorf("%q with %d bytes in use: refused %t, counted %t", row.events, used, refused, counted)
			}
			if !refused {
				_ = f.Received(0, nil)
			}
			if m.Used() != used {
				t.Errorf("%q: %d bytes stay reserved", row.events, m.Used()-used)
			}
		}
	}
}

func TestConcurrentSmallCallsAreNoUpload(t *testing.T) {
	t.Parallel()
	const eighth, size = 1 << 20, smallBody / 2
	m := NewMemory(8 * eighth)
	_ = m.Take(Always, 7*eighth)
	f := &Inflow{memory: m, maxMessage: eighth, use: Call}
	calls := make([]chan struct{}, 16)
	for i := range calls {
		calls[i] = make(chan struct{})
		f.Expect(calls[i])
		_ = f.arrived(size)
	}
	for i, call := range calls {
		if refused := f.Await(Call, call, nil); refused != nil {
			t.Fatalf("call %d: %v", i, refused)
		}
		_ = f.Received(size, nil)
	}
}
