"""Stands in for Proxmox VE's pvestatd: gives the file system samples of the guest 100."""

import ctypes
import struct
import time

SET_STATUS = 4

libqb = ctypes.CDLL("libqb.so.100")
libqb.qb_ipcc_connect.restype = ctypes.c_void_p

while True:
    connection = ctypes.c_void_p(libqb.qb_ipcc_connect(b"pve2", ctypes.c_size_t(1 << 20)))
    if connection:
        line = f"60:g:running:0:{int(time.time())}:4:0.1:1000:500:2000:20:5:6:7:8:510:0:0:0:0:0:0"
        body = b"rrd/pve-vm-9.0/100".ljust(256, b"\0") + line.encode() + b"\0"
        request = struct.pack("=i4xi4x", SET_STATUS, 16 + len(body)) + body
        libqb.qb_ipcc_send(connection, request, ctypes.c_size_t(len(request)))
        libqb.qb_ipcc_recv(connection, ctypes.create_string_buffer(64), ctypes.c_size_t(64), 5000)
        libqb.qb_ipcc_disconnect(connection)
    time.sleep(2)
