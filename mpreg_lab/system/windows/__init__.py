"""The calls of the Windows API that neither the standard library nor psutil offers. They need Windows 10 or later."""
