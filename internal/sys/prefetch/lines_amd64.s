//go:build !purego

#include "textflag.h"

// func Lines(addresses ...unsafe.Pointer)
TEXT ·Lines(SB), NOSPLIT, $0-24
	MOVQ addresses_base+0(FP), SI
	MOVQ addresses_len+8(FP), CX

next:
	DECQ       CX
	JMI        done
	MOVQ       (SI)(CX*8), AX
	TESTQ      AX, AX // prefetching nil would walk the page tables
	JEQ        next
	PREFETCHT0 (AX)
	JMP        next

done:
	RET
