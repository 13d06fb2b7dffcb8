//go:build !linux || !amd64

package main

import "errors"

func stopClock() error { return errors.New("the clock can be stopped only on linux/amd64") }
