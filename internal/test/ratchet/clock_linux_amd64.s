#include "textflag.h"

// readClock has the C signature of clock_gettime: DI is the clock, and SI points to the result.
TEXT readClock<>(SB), NOSPLIT|NOFRAME, $0
	LEAQ ·stoppedSeconds(SB), AX
	MOVQ (AX)(DI*8), CX
	MOVQ CX, 0(SI)
	MOVQ $1, CX
	LOCK
	XADDQ CX, ·stoppedNanoseconds(SB)
	MOVQ CX, 8(SI)
	XORQ AX, AX
	RET

// func replaceClock()
TEXT ·replaceClock(SB), NOSPLIT, $0-0
	LEAQ readClock<>(SB), AX
	MOVQ AX, runtime·vdsoClockgettimeSym(SB)
	RET
