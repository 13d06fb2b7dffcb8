package command

import (
	"bufio"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"time"
)

const (
	// buildProgressEvery is the shortest interval between two lines about the progress of a build.
	buildProgressEvery = 3 * time.Second
	// quietPackages is the number of packages that a build compiles before it shows its progress.
	quietPackages = 10
)

// buildProgram builds a main package that consists of a number of packages, and returns the hash of the binary.
func buildProgram(ctx context.Context, out io.Writer, main string, packages int, binary string) (version [sha256.Size]byte, err error) {
	cmd := exec.CommandContext(ctx, "go", "build", "-v", "-buildvcs=false", "-o", binary, "--", main)
	output, err := cmd.StderrPipe()
	if err != nil {
		return version, err
	}
	if err := cmd.Start(); err != nil {
		return version, err
	}
	showBuild(out, output, packages)
	if err := cmd.Wait(); err != nil {
		return version, err
	}
	content, err := os.ReadFile(binary)
	return sha256.Sum256(content), err
}

// showBuild copies the output of go build -v, but replaces the names of the packages with an occasional count.
// The total is an upper bound, because Go does not name the packages that are in its cache.
func showBuild(to io.Writer, from io.Reader, total int) {
	lines, compiled, shown := bufio.NewReader(from), 0, time.Now()
	for {
		line, err := lines.ReadString('\n')
		switch {
		case err != nil:
			fmt.Fprint(to, line)
			return
		case line == "\n" || strings.ContainsAny(line, " \t:"):
			fmt.Fprint(to, line)
			continue
		}
		compiled++
		if compiled > quietPackages && time.Since(shown) >= buildProgressEvery {
			fmt.Fprintf(to, "quern dev: compiling package %d of at most %d\n", compiled, max(compiled, total))
			shown = time.Now()
		}
	}
}
