package textfile

import (
	"fmt"
	"io"
	"os"
)

// MaxFileBytes is the size limit for files that are read into memory, such as settings, access
// files, tokens and certificates.
const MaxFileBytes = 4 << 20

func tooLarge(path string) error {
	return fmt.Errorf("%s is too large: limit %d MiB", path, MaxFileBytes>>20)
}

// ReadFile is like [os.ReadFile] for a user-supplied path, which may name a huge file or an
// endless device. ReadFile fails if there are more than [MaxFileBytes] bytes, and does not convert
// the encoding.
func ReadFile(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	text, err := io.ReadAll(io.LimitReader(f, MaxFileBytes+1))
	if len(text) > MaxFileBytes {
		return nil, tooLarge(path)
	}
	return text, err
}

// CheckSize rejects a file larger than [MaxFileBytes], and is called before a library reads the
// file. Reporting any other problem with the file is left to that library.
func CheckSize(path string) error {
	if info, err := os.Stat(path); err == nil && info.Size() > MaxFileBytes {
		return tooLarge(path)
	}
	return nil
}
