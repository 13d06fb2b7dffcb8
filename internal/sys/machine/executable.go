package machine

import (
	"crypto/sha256"
	"io"
	"os"
	"regexp"
	"sync"
)

// ExecutableID identifies the running executable. It returns "" if the file cannot be read.
func ExecutableID() string { return executableID() }

var executableID = sync.OnceValue(func() string {
	file, err := os.Open("/proc/self/exe") // unlike the path, it survives a replacement of the file
	if err != nil {
		path, _ := os.Executable()
		file, err = os.Open(path)
	}
	if err != nil {
		return ""
	}
	defer file.Close()
	return hashExecutable(file)
})

// The Go toolchain puts a hash of the whole program near the start of the file, unless the linker's flag -buildid
// replaces it, as is common in reproducible builds.
const (
	headBytes      = 64 << 10
	buildIDPattern = `(/[\w-]{20}){3}`
)

// hashExecutable reads only the start of a file that has such a hash. It returns "" after an error.
func hashExecutable(file io.Reader) string {
	head := make([]byte, headBytes)
	if _, err := io.ReadFull(file, head); err != nil {
		return ""
	}
	hash := sha256.New()
	hash.Write(head)
	if !regexp.MustCompile(buildIDPattern).Match(head) {
		if _, err := io.Copy(hash, file); err != nil {
			return ""
		}
	}
	return string(hash.Sum(nil))
}
