#!/usr/bin/env bash
# `chromedriver --port=0` asks the kernel for a free port of ::1, and then binds the same number on 127.0.0.1. If that is in
# use, it exits instead of trying another. On a machine with many IPv4 sockets, some starts therefore fail.
#
# Seen with ChromeDriver 156.0.8078.159: with half of the ephemeral ports in use on 127.0.0.1, about half of the starts end
# with "IPv4 port not available. Exiting...".
#
# Needs chromedriver, Python, iproute2 and network namespaces.
set -euo pipefail
unshare --map-root-user --net python3 - <<'END'
import pathlib, socket, subprocess

subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
pathlib.Path("/proc/sys/net/ipv4/ip_local_port_range").write_text("40000 40399")
servers = [socket.create_server(("127.0.0.1", port)) for port in range(40000, 40400) if port % 4 < 2]

failures = 0
for _ in range(20):
    with subprocess.Popen(["timeout", "30", "chromedriver", "--port=0"], stdout=subprocess.PIPE, text=True) as driver:
        result = next(line for line in driver.stdout if "successfully" in line or "Exiting" in line)
        failures += "IPv4 port not available" in result
        driver.terminate()
print(f"{failures} of 20 starts failed, although 200 ports were free")
assert 0 < failures < 20
END
