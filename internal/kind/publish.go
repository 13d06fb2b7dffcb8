//go:build !(race || 386 || arm || mips || mipsle)

package kind

func publish(to *uint64, value uint64) { *to = value }
