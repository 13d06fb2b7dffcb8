// Package machine reports the resources of the machine, and how much of them this process uses.
package machine
