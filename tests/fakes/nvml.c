/* The functions of NVIDIA's library that hostd calls, for a machine without a GPU: one GPU that is half busy. */
#include <string.h>

struct utilization { unsigned gpu, memory; };
struct memory { unsigned long long total, free, used; };

int nvmlInit_v2(void) { return 0; }
int nvmlDeviceGetHandleByUUID(const char *uuid, void **device) {
    *device = (void *)1;
    return strcmp(uuid, "GPU-gone") && !strncmp(uuid, "GPU-", 4) ? 0 : 6; /* NVML_ERROR_NOT_FOUND */
}
int nvmlDeviceGetHandleByPciBusId_v2(const char *address, void **device) {
    *device = (void *)1;
    return strchr(address, ':') ? 0 : 2; /* NVML_ERROR_INVALID_ARGUMENT */
}
int nvmlDeviceGetUtilizationRates(void *device, struct utilization *to) { *to = (struct utilization){50, 10}; return 0; }
int nvmlDeviceGetMemoryInfo(void *device, struct memory *to) { *to = (struct memory){80ULL << 30, 48ULL << 30, 32ULL << 30}; return 0; }
int nvmlDeviceGetTemperature(void *device, int sensor, unsigned *to) { *to = 61; return 0; }
int nvmlDeviceGetPowerUsage(void *device, unsigned *to) { return 3; /* NVML_ERROR_NOT_SUPPORTED */ }
