//go:build linux

package pgproc

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
)

// ownerFile holds the pid of the process that started a server.
const ownerFile = "owner"

// own records this process as the owner, which is responsible for removing the server's directory.
func (s *Server) own() error {
	return os.WriteFile(filepath.Join(s.home, ownerFile), []byte(strconv.Itoa(os.Getpid())), 0o600)
}

// sweep removes the files of servers whose owning processes were killed. Those servers are no
// longer running, because a server exits with its owner.
func sweep() {
	homes, _ := filepath.Glob(filepath.Join(os.TempDir(), prefix+"*")) // the pattern is well-formed
	for _, home := range homes {
		text, err := os.ReadFile(filepath.Join(home, ownerFile))
		if err != nil {
			continue
		}
		pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
		if err != nil || !errors.Is(syscall.Kill(pid, 0), syscall.ESRCH) {
			continue
		}
		_ = (&Server{home: home}).Close() // if this fails, a later sweep tries again
	}
}
