//go:build system || long

package command

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"
)

// If the environment variable named by asProgram is set, the test binary acts as the quern
// command. The tests can therefore run a real process without building a separate binary.
const asProgram = "QUERN_TEST_AS_PROGRAM"

func TestMain(m *testing.M) {
	if os.Getenv(asProgram) != "" {
		_ = os.Unsetenv(asProgram) // the program's own children have other roles
		os.Exit(Run(context.Background(), os.Args[1:], os.Stdout, os.Stderr))
	}
	if role := os.Getenv(asChild); role != "" {
		os.Exit(childMain(role))
	}
	clearEnv()
	hearHangups()
	goleak.VerifyTestMain(m)
}

// hearHangups makes child processes receive SIGHUP even if this process ignores the signal, as is
// the case under nohup. Without hearHangups, the children would ignore SIGHUP too, because they
// inherit that setting and "lock run" preserves the setting on purpose.
func hearHangups() {
	if signal.Ignored(syscall.SIGHUP) {
		signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP)
	}
}

// If the environment variable named by asChild is set, the test binary acts as a program that runs
// under a lock. The variable's value selects what that program does.
const asChild = "QUERN_TEST_CHILD"

func childMain(role string) int {
	switch role {
	case "signals":
		return tellSignals()
	case "jobs":
		return tellSignals(syscall.SIGCONT)
	case "stamp":
		return stamp(os.Args[1:])
	case "stdin": // runs until its standard input ends
		fmt.Println("ready")
		_, _ = io.Copy(io.Discard, os.Stdin)
		return 0
	}
	return 99
}

// tellSignals prints each signal that it receives, and exits on SIGQUIT.
func tellSignals(more ...os.Signal) int {
	got := make(chan os.Signal, 100)
	signal.Notify(got, append(more, syscall.SIGINT)...)
	signal.Notify(got, syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGWINCH)
	fmt.Println("ready")
	for s := range got {
		fmt.Println(s)
		if s == syscall.SIGQUIT {
			break
		}
	}
	return 7
}

// stamp ignores signals and keeps writing the current time to the first file. It simulates
// a program that refuses to stop using the resource that a lock protects. For each further file,
// it starts another process that does the same.
func stamp(files []string) int {
	signal.Ignore(syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP)
	f, err := os.Create(files[0])
	if err != nil {
		return 97
	}
	now := func() error {
		_, err := f.WriteAt(fmt.Appendf(nil, "%020d", time.Now().UnixNano()), 0)
		return err
	}
	if now() != nil {
		return 96
	}
	if len(files) > 1 {
		c := exec.Command(os.Args[0], files[1:]...)
		c.Env, c.Stdout = os.Environ(), os.Stdout
		if err := c.Start(); err != nil {
			return 98
		}
	} else {
		fmt.Println("ready")
	}
	every := time.NewTicker(time.Millisecond)
	// Exit after a minute, in case a failed test never kills this process.
	for began := time.Now(); time.Since(began) < time.Minute; <-every.C {
		if now() != nil {
			return 96
		}
	}
	return 0
}
