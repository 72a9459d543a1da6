# The pause program for x86-64. pause.rs describes it, and how to rebuild x86_64.bin.

        .intel_syntax noprefix

# Makes a system call, and exits with the given code if it fails.
        .macro  checked number, code
        mov     eax, \number
        syscall
        mov     bl, \code
        test    rax, rax
        js      fail
        .endm

        .text
        cmp     qword ptr [rsp], 1      # argc: without an argument, only wait
        je      wait

        mov     edi, 0x40000000
        checked 272, 1                  # unshare(CLONE_NEWNET)

        mov     edi, 2
        mov     esi, 2
        xor     edx, edx
        checked 41, 2                   # socket(AF_INET, SOCK_DGRAM, 0)

        mov     edi, eax
        mov     esi, 0x8914
        lea     rdx, [rip + loopback]
        checked 16, 2                   # ioctl(socket, SIOCSIFFLAGS, &loopback)

        xor     edi, edi
        xor     esi, esi
        checked 116, 3                  # setgroups(0, NULL)

        mov     edi, 65535
        mov     esi, edi
        mov     edx, edi
        checked 119, 4                  # setresgid(65535, 65535, 65535)
        checked 117, 5                  # setresuid(65535, 65535, 65535)

wait:   mov     edi, 17
        lea     rsi, [rip + ignore]
        xor     edx, edx
        mov     r10d, 8
        mov     eax, 13                 # rt_sigaction(SIGCHLD, &ignore, NULL, 8)
        syscall
1:      mov     eax, 34                 # pause()
        syscall
        jmp     1b

fail:   movzx   edi, bl
        mov     eax, 60                 # exit(code)
        syscall

        .balign 8, 0
ignore: .quad   1, 0, 0, 0              # struct sigaction: SIG_IGN, no flags, no restorer, an empty mask
loopback:
        .ascii  "lo"                    # struct ifreq
        .zero   14
        .quad   0x41, 0, 0              # IFF_UP | IFF_RUNNING
