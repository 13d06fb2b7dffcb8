//go:build !unix

package sockets

// Own reports false, because this system does not list the sockets of a process.
func Own(string) bool { return false }
