terrace_library(engine_device SOURCES cuda_device.cc test_device.cc
                DEPS terrace::codec terrace::kernels)
terrace_test(host_copy_test DEPS terrace::base terrace::engine_device)
terrace_test(test_device_test DEPS terrace::engine_device)

if(TERRACE_NVCC)
  foreach(source checksum_pieces.cu copy_pieces.cu ../codec/decode_planes.cu)
    terrace_kernel_image(terrace_engine_device ${source} TERRACE_HAS_ENGINE_KERNELS)
  endforeach()
endif()
