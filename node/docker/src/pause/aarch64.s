// The pause program for AArch64. pause.rs describes it, and how to rebuild aarch64.bin.

// Makes a system call, and exits with the given code if it fails.
        .macro  checked number, code
        mov     x8, \number
        svc     0
        mov     x9, \code
        tbnz    x0, 63, fail
        .endm

        .text
        ldr     x9, [sp]                // argc: without an argument, only wait
        cmp     x9, 1
        b.eq    wait

        mov     x0, 0x40000000
        checked 97, 1                   // unshare(CLONE_NEWNET)

        mov     x0, 2
        mov     x1, 2
        mov     x2, 0
        checked 198, 2                  // socket(AF_INET, SOCK_DGRAM, 0)

        mov     x1, 0x8914
        adr     x2, loopback
        checked 29, 2                   // ioctl(socket, SIOCSIFFLAGS, &loopback)

        mov     x0, 0
        mov     x1, 0
        checked 159, 3                  // setgroups(0, NULL)

        mov     x0, 65535
        mov     x1, 65535
        mov     x2, 65535
        checked 149, 4                  // setresgid(65535, 65535, 65535)

        mov     x0, 65535
        checked 147, 5                  // setresuid(65535, 65535, 65535)

wait:   mov     x0, 17
        adr     x1, ignore
        mov     x2, 0
        mov     x3, 8
        mov     x8, 134                 // rt_sigaction(SIGCHLD, &ignore, NULL, 8)
        svc     0
1:      mov     x0, 0
        mov     x1, 0
        mov     x2, 0
        mov     x3, 0
        mov     x4, 0
        mov     x8, 73                  // ppoll(NULL, 0, NULL, NULL, 0)
        svc     0
        b       1b

fail:   mov     x0, x9
        mov     x8, 93                  // exit(code)
        svc     0

        .balign 8, 0
ignore: .quad   1, 0, 0, 0              // struct sigaction: SIG_IGN, no flags, no restorer, an empty mask
loopback:
        .ascii  "lo"                    // struct ifreq
        .zero   14
        .quad   0x41, 0, 0              // IFF_UP | IFF_RUNNING
