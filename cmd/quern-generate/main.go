// Command quern-generate is "quern generate" as a program of its own, for go generate:
//
//	//go:generate go run github.com/quern-io/quern/cmd/quern-generate
//
// It has the version of Quern that the module requires, and needs no other module.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"strings"

	"github.com/quern-io/quern/internal/generate"
)

func main() {
	check := flag.Bool("check", false, "change nothing, and fail if a generated file is out of date")
	var accepted []string
	flag.Func("accept", "allow the refused change with this `name`, such as the removal of Account/Pay", func(names string) error {
		accepted = append(accepted, strings.Split(names, ",")...)
		return nil
	})
	flag.Parse()
	var err error
	switch {
	case *check && accepted != nil:
		err = errors.New("--check and --accept cannot be used together")
	case *check:
		err = generate.Check(os.Stderr, flag.Args()...)
	default:
		err = generate.Accept(os.Stderr, accepted, flag.Args()...)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
