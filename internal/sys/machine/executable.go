package machine

import (
	"crypto/sha256"
	"io"
	"os"
	"sync"
)

// ExecutableID identifies the running executable. It returns "" if the file cannot be read.
func ExecutableID() string { return executableID() }

var executableID = sync.OnceValue(func() string {
	// The Go linker puts a hash of the whole program near the start of the file.
	const headBytes = 64 << 10
	file, err := os.Open("/proc/self/exe") // unlike the path, it survives a replacement of the file
	if err != nil {
		path, _ := os.Executable()
		file, err = os.Open(path)
	}
	if err != nil {
		return ""
	}
	defer file.Close()
	hash := sha256.New()
	if _, err := io.CopyN(hash, file, headBytes); err != nil {
		return ""
	}
	return string(hash.Sum(nil))
})
