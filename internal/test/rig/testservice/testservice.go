// Package testservice records which real services the tests used and which were missing, so that
// "make test" can print a summary.
//
// A service is anything that a test needs beyond the Go toolchain, such as a database, a file
// system that it may fill, or another program. Each used or missing service appends one line to
// the file named by QUERN_TEST_SERVICES_REPORT. With QUERN_REQUIRE_SERVICES=1, a test fails if it needs
// a service that could have been installed but is missing.
package testservice

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

const (
	reportEnv  = "QUERN_TEST_SERVICES_REPORT"
	requireEnv = "QUERN_REQUIRE_SERVICES"
)

// Used records that the test uses a real service. detail describes the service, for example its
// version or size.
func Used(tb testing.TB, name, detail string) {
	tb.Helper()
	tb.Logf("real service used: %s, %s", name, detail)
	note(tb, "used", name, detail)
}

// Lacking ends the test because a service that could be installed on this machine is missing. The
// test fails if services are required, and is skipped otherwise.
func Lacking(tb testing.TB, name, why string) {
	tb.Helper()
	note(tb, "lacked", name, why)
	if os.Getenv(requireEnv) == "1" {
		tb.Fatalf("REAL SERVICE LACKING: %s: %s", name, why)
	}
	tb.Skipf("REAL SERVICE LACKING: %s: %s", name, why)
}

// Impossible skips the test because this machine cannot provide a service. The test is skipped
// even if services are required.
func Impossible(tb testing.TB, name, why string) {
	tb.Helper()
	note(tb, "lacked", name, why+" (not possible on this machine)")
	tb.Skipf("REAL SERVICE NOT POSSIBLE HERE: %s: %s", name, why)
}

// note appends one line to the report. The line is written with a single short write in append
// mode, so lines from different processes do not interleave.
func note(tb testing.TB, verb, name, detail string) {
	tb.Helper()
	path := os.Getenv(reportEnv)
	if path == "" {
		return
	}
	f, err := os.OpenFile(path, os.O_APPEND|os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		tb.Logf("cannot write the services report: %v", err)
		return
	}
	line := fmt.Sprintf("%-7s %s: %s\n", verb, name, strings.ReplaceAll(detail, "\n", " "))
	if _, err := f.WriteString(line); err != nil {
		tb.Logf("cannot write the services report: %v", err)
	}
	if err := f.Close(); err != nil {
		tb.Logf("cannot write the services report: %v", err)
	}
}
