// Package declared has kinds that use every feature of "quern generate". Its tests run the generated code.
package declared

//go:generate go run github.com/quern-io/quern/cmd/quern-generate
