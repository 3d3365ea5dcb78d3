terrace_library(engine_device SOURCES cuda_device.cc cuda_driver.cc test_device.cc
                DEPS terrace::codec terrace::kernels ${CMAKE_DL_LIBS})
terrace_test(streaming_copy_test DEPS terrace::base terrace::engine_device)
terrace_test(test_device_test DEPS terrace::engine_device)

if(TERRACE_NVCC)
  terrace_kernel_image(terrace_engine_device copy_pieces.cu TERRACE_HAS_COPY_KERNEL)
  terrace_kernel_image(terrace_engine_device ../codec/decode_planes.cu TERRACE_HAS_DECODE_KERNEL)
endif()
if(TERRACE_HAS_CUDA)
  terrace_test(cuda_driver_test ALONE UNSANITIZED DEPS terrace::engine_device CUDA::toolkit LABELS extended)
  target_compile_definitions(cuda_driver_test PRIVATE
                             TERRACE_CUDA_DRIVER_LIBRARY="${CUDA_cuda_driver_LIBRARY}")
endif()
