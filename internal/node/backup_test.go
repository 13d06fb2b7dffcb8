package node

import "testing"

// TestBackupBeginsAnew checks that a new request restarts a running backup. If the running backup
// continued instead, it would miss the writes acknowledged since it started.
func TestBackupBeginsAnew(t *testing.T) {
	t.Parallel()
	begin := func() *backupJob {
		done := make(chan struct{})
		return &backupJob{dir: "backups", done: done, cancel: func() { close(done) }}
	}
	var all backups
	first, _ := all.find("", "backups", begin)
	if second, err := all.find("", "backups", begin); err != nil || second == first || !first.ended() {
		t.Errorf("it goes on with the first one, or beside it: %v", err)
	}
}
