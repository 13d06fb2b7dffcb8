// Package assemble converts the kinds that a program has declared into the form that the runtime runs. It
// is part of Quern's engine; programs do not import it.
//
// It is like package plumbing, which cannot import package grains.
//
//nolint:staticcheck // the package exists to use deprecated names
package assemble

import (
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/kind"
)

// Kinds calls [grains.Engines].
func Kinds(kinds []*grains.Kind) ([]kind.Kind, error) { return grains.Engines(kinds) }

// Wrap calls [grains.Wrap].
func Wrap(k *grains.Kind, wrap func(kind.Kind) kind.Kind) *grains.Kind { return grains.Wrap(k, wrap) }
