package node

import (
	"net/url"
	"os"
	"path/filepath"

	"github.com/quern-io/quern/internal/sys/crashoutput"
)

// crashFiles implements actors.CrashFiles with a directory, which exists only while it has files.
type crashFiles struct {
	dir    string
	prefix string // of the files' names
	open   map[string]*os.File
}

func newCrashFiles(cfg *Config) *crashFiles {
	if !cfg.postgres() {
		return &crashFiles{dir: filepath.Join(cfg.DataDir, "crashes")}
	}
	// A node does not start on PostgreSQL if its data directory has any other subdirectory than that of
	// embedded.Mirror. Deleting the mirror loses the evidence of one crash. Several nodes may share the directory.
	return &crashFiles{dir: filepath.Join(cfg.DataDir, "backup.mirror", "crashes"), prefix: url.PathEscape(cfg.Node) + "."}
}

func (c *crashFiles) Take(name string) []byte {
	if f := c.open[name]; f != nil {
		crashoutput.Return(f)
		_ = f.Close() // the file is about to be removed
		delete(c.open, name)
	}
	path := filepath.Join(c.dir, c.prefix+name)
	data, err := os.ReadFile(path)
	if err != nil || os.Remove(path) != nil { // evidence that stays would stop its handler again after each start
		return nil
	}
	_ = os.Remove(c.dir) // fails unless it is empty
	return data
}

// file returns a file, which it creates on first use and keeps open until Take.
func (c *crashFiles) file(name string) (*os.File, error) {
	if f := c.open[name]; f != nil {
		return f, nil
	}
	if err := os.MkdirAll(c.dir, 0o750); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(filepath.Join(c.dir, c.prefix+name), os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return nil, err
	}
	if c.open == nil {
		c.open = make(map[string]*os.File)
	}
	c.open[name] = f
	return f, nil
}

func (c *crashFiles) WriteAt(name string, data []byte, offset int64) error {
	f, err := c.file(name)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(data, offset)
	return err
}

func (c *crashFiles) SetCrashOutput(name string) error {
	f, err := c.file(name)
	if err != nil {
		return err
	}
	return crashoutput.Borrow(f)
}
