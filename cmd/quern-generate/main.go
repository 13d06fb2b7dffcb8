// Command quern-generate is "quern generate" as a program of its own, for go generate:
//
//	//go:generate go run github.com/quern-io/quern/cmd/quern-generate
//
// It has the version of Quern that the module requires, and needs no other module.
package main

import (
	"flag"
	"fmt"
	"os"

	"github.com/quern-io/quern/internal/generate"
)

func main() {
	check := flag.Bool("check", false, "change nothing, and fail if a generated file is out of date")
	flag.Parse()
	run := generate.Write
	if *check {
		run = generate.Check
	}
	if err := run(os.Stderr, flag.Args()...); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
