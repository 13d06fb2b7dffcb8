package backup

import (
	"fmt"
	"testing"
	"time"
)

func TestEachTableIsDueOnceADay(t *testing.T) {
	t.Parallel()
	start := time.Date(2030, 1, 1, 5, 30, 0, 0, time.UTC)
	for number := range 100 {
		turns := 0
		for at := start; at.Sub(start) < recheckEvery; at = at.Add(time.Hour) {
			if due(fmt.Sprint(number), at, at.Add(time.Hour)) {
				turns++
			}
		}
		if turns != 1 {
			t.Errorf("hourly backups read table %d %d times in a day", number, turns)
		}
	}
}
