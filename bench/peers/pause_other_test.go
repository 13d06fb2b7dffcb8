//go:build long && !linux

package peers

import "time"

func pause(d time.Duration) error {
	time.Sleep(d)
	return nil
}
